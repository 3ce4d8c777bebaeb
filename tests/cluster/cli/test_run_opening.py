"""What ``p2pctl run`` does and says before the job starts, on a real node."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, node_offering


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("opening"), {"cpus": 8, "memory_mb": 8_000}) as started:
        yield started


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (top := tmp_path / "project").mkdir()
    (top / ".gitignore").write_text("*.json\nout/\n")
    (top / "train.sh").write_text(
        'mkdir -p out; echo "seed ${SEED:-0}" | tee out/model-$P2P_JOB_NUMBER; exit ${1:-0}\n'
    )
    return top


@pytest.fixture
def run(node: NodeProcess, project: Path):
    return lambda *words, cwd=project, **variables: p2pctl("run", *words, via=node, cwd=cwd, **variables)


def opening(said) -> list[str]:
    return said.err.partition("p2pctl: this is job")[0].splitlines()


def test_later_runs_print_only_what_has_changed(run, project: Path) -> None:
    (project / "local.json").write_text("{}")
    first = run("sh", "train.sh", SEED="5")
    assert "local.json" in first.err and "SEED=5" in first.err and first.out == "seed 5\n"
    (project / "larger").write_text("x" * 5_000)
    named, continued = opening(run("sh", "train.sh", SEED="5"))
    assert "SEED=5" in named and "continuing from" in continued
    (project / "more.json").write_text("{}")
    *_, line = opening(failed := run("sh", "train.sh", 1, SEED="5"))
    assert "more.json, local.json" in line
    assert "more.json" in failed.err.partition(" failed")[2]
    assert len(opening(run("-v", "-d", "sh", "train.sh", SEED="5"))) >= len(opening(first))


def test_ordinary_run_prints_only_its_job_and_its_files(run, project: Path) -> None:
    lines = [line for line in run("sh", "train.sh").err.splitlines() if not re.search("running on|preparing", line)]
    assert len(lines) == 3 and "brought back 1 file" in lines[-1], lines
    assert "came back" not in run("true").err


def test_flag_outranks_the_project_file_which_outranks_the_variable(run, project: Path) -> None:
    (project / "count.sh").write_text("echo x >> runs; wc -l < runs")
    run("sh", "count.sh")

    def count(*flags: str, variable: str) -> int:
        said = run(*flags, "sh", "count.sh", P2P_CONTINUE=variable)
        assert "warning" not in said.err
        return int(said.out)

    assert [count(variable="True"), count(variable="0")] == [2, 1]
    assert run("true", P2P_CONTINUE="ture").code == 2
    (project / "p2p.yaml").write_text("continue: true\n")
    assert [count(variable="false"), count("--no-continue", variable="1")] == [2, 1]


def test_program_never_gets_or_lacks_its_earlier_files_unnoticed(run, project: Path) -> None:
    (project / "list.sh").write_text("mkdir -p out; ls out; date +%N | tee out/base > out/checkpoint")
    run("sh", "list.sh")
    assert run("--no-continue", "sh", "list.sh", "--init", "out/base").out == "base\n"
    for _ in range(2):
        grid = run("-d", "--continue", "--grid", "a=1", "sh", "list.sh", "{a}")
        assert re.search("continuing from .*out/checkpoint.*--no-continue", grid.err)
    (project / "out/checkpoint").write_text("from a local run")
    assert re.search("without.*out/checkpoint", run("-d", "--no-continue", "sh", "list.sh").err)


def test_variable_before_the_command_is_passed(run) -> None:
    said = run("--", "SEED=3", "sh", "train.sh", SEED="1")
    assert said.out == "seed 3\n" and "SEED=1" not in said.err, said.err


def test_absolute_paths_lead_to_the_copy_even_after_a_change_of_directory(run, project: Path) -> None:
    (project / "copy.py").write_text(
        "import os, sys\nos.chdir('/')\nassert os.environ['P2P_JOB_ID'] in sys.argv[1]\n"
        "open(sys.argv[1][4:], 'w').write(open(os.environ['SOURCE']).read())\n"
    )
    (link := project.parent / "link").symlink_to(project)
    said = run(f"SOURCE={project}/.gitignore", sys.executable, "-I", link / "copy.py", f"out={link}/result", cwd=link)
    assert said.code == 0 and "brought back" in said.err, said.err
    assert (project / "result").read_text() == (project / ".gitignore").read_text()


def test_commands_in_the_note_about_outside_data_send_it(run, node: NodeProcess, tmp_path: Path) -> None:
    (data := tmp_path / "my data").mkdir()
    (data / "a").write_text("rows\n")
    put, option, path = re.search(r"`p2pctl (.*?)`.*`(.*?)` and write (\S+)", run("ls", data).err).groups()
    assert p2pctl(*shlex.split(put), via=node).code == 0
    said = run(*shlex.split(option), "cat", f"{path}/a")
    assert said.out == "rows\n" and "not uploaded" not in said.err


def test_none_switches_off_packages_and_outputs_without_an_upload(run, project: Path) -> None:
    said = run("--json", "--working-dir", "none", "--environment", "none", "--output", "none", "true")
    assert said.code == 0 and not said.json["jobs"][0].get("output_paths"), said.err


def test_repeated_idempotency_key_finds_its_job_after_a_new_checkout(run, project: Path) -> None:
    first = run("-d", "--idempotency-key", "nightly", "true")
    os.utime(project / "train.sh", (1, 1))
    assert (again := run("-d", "--idempotency-key", "nightly", "true")).out == first.out, again.err


@pytest.mark.parametrize("command", [[], ["lr=0.1"]])
def test_image_gets_its_arguments_as_they_are(run, node: NodeProcess, command: list[str]) -> None:
    said = run("-d", "--node", "absent", "--image", "trainer", "--", *command)
    assert said.code == 0, said.err
    assert (node.request("GET", f"/jobs/{said.id}")[1].get("command") or []) == command
