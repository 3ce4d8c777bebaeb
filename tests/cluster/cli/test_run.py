"""``p2pctl run`` on a real node."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from coordination.http import target
from p2p.transfer.sending import sender
from tests.support.cli import UNREACHABLE, USAGE, Said, environment
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, node_offering
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.unit.p2p.transfer.sending.test_git_state import commit, git

TRAIN = 'mkdir -p out/last; echo "$1" >> out/last/model; cat out/last/model; echo note >&2; exit "${2:-0}"\n'


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    resources = {"cpus": 8, "memory_mb": 8_000, "gpus": [{"model": "A100", "memory_mb": 40_000}]}
    with node_offering(tmp_path_factory.mktemp("run"), resources) as started:
        yield started


@pytest.fixture(autouse=True)
def own_folders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A subfolder of a checkout that ignores the outputs."""
    git(tmp_path, "init", "--initial-branch=main", "project")
    (tmp_path / "project/sub").mkdir()
    commit(tmp_path / "project", {".gitignore": "out/\n", "sub/train.sh": TRAIN, "sub/notes": "old\n"})
    return tmp_path / "project/sub"


def run(node: NodeProcess, folder: Path, *words: object) -> Said:
    return p2pctl("run", *words, via=node, cwd=folder)


def test_failed_program_is_not_retried_and_its_files_come_back(node: NodeProcess, project: Path) -> None:
    said = run(node, project, "sh", "train.sh", "a", 3)
    assert (said.code, said.out) == (3, "a\n"), said.err
    assert "note\n" in said.err and "1 GPU" in said.err and "named project" in said.err
    assert "brought back 1 file" in said.err
    assert (project / "out/last/model").read_text() == "a\n"


def test_crashes_after_new_checkpoints_do_not_count(node: NodeProcess, project: Path) -> None:
    script = "echo x >> train.log; n=$(cat step.ckpt); echo $((n + 1)) > step.ckpt; test 0$n -ge 4"
    (project / "count.sh").write_text(script)
    said = run(node, project, "--resume-with", "--from step.ckpt", "--", "sh", "count.sh")
    assert (said.code, (project / "step.ckpt").read_text()) == (0, "5\n"), said.err
    assert "its saved work is kept, and no attempt is used up" in said.err


@pytest.mark.parametrize("path", ["out/resnet-new/last.pt", "$P2P_CHECKPOINT_DIR/vocab_head.ckpt"])
def test_crash_is_resumed_under_any_name_and_a_draft_is_named(node: NodeProcess, project: Path, path: str) -> None:
    script = f"""
        test -e {path} && cat {path}* && echo 4 > {path} && exit
        mkdir -p out/resnet-new; echo 3 > {path}; echo half > {path}.tmp; exit 1"""
    said = run(node, project, "--max-attempts", 2, "--", "sh", "-c", script)
    assert (said.code, said.out) == (0, "3\n"), said.err
    assert f"'{path}.tmp'" in said.err


def test_detached_run_says_that_it_fits_nowhere(node: NodeProcess, project: Path) -> None:
    said = run(node, project, "-d", "--gpus", 2, "true")
    assert "warning: the job fits on no node" in said.err, said.err


def test_time_limit_ends_a_run_and_rerun_says_how_to_get_its_files(node: NodeProcess, project: Path) -> None:
    said = run(node, project, "--json", "--time-limit", 1, "sleep", 600)
    (job,) = json.loads(said.out)["jobs"]
    assert (said.code, job["attempt"]) == (143, 1), said.err
    assert "p2pctl run --attach " in p2pctl("rerun", job["id"], via=node).err


def test_second_run_continues_unless_it_starts_afresh(node: NodeProcess, project: Path) -> None:
    assert run(node, project, "sh", "train.sh", "a").out == "a\n"
    again = run(node, project, "sh", "train.sh", "b")
    assert again.out == "a\nb\n" and again.err.count("continuing from the files of job") == 1
    run(node, project, "sh", "-c", "echo rows > out/data")
    assert run(node, project, "--gpus", 0, "--grid", "n=g", "sh", "train.sh", "{n}").code == 0
    assert [path.read_text() for path in project.glob("p2p-runs/*/*/out/last/model")] == ["g\n"]
    (project / "train.sh").write_text("ls -R out; echo c > out/model")
    assert run(node, project, "--no-continue", "sh", "train.sh").out == "out:\ndata\n"
    assert sorted(path.name for path in (project / "out").iterdir()) == ["data", "model"]


def test_only_files_that_the_cluster_lacks_need_a_confirmation(
    node: NodeProcess, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sender, "LARGE_BYTES", 1_000)
    (project / "data").write_bytes(os.urandom(2_000))
    refused = run(node, project, "true")
    assert refused.code == USAGE and "--yes" in refused.err
    assert run(node, project, "--yes", "sh", "-c", "mkdir out; head -c 2000 /dev/urandom > out/model").code == 0
    (project / "data").rename(project / "renamed")
    assert run(node, project, "test", "-s", "out/model").code == 0


def test_continue_says_that_resume_with_ignores_uploaded_checkpoints(node: NodeProcess, project: Path) -> None:
    (project / "last.pt").write_text("old\n")
    said = run(node, project, "--continue", "--resume-with=--resume last.pt", "echo", "arguments:")
    assert said.out == "arguments:\n" and "--resume-with applies only to retries" in said.err


def test_edits_survive_and_unchanged_files_stay_on_the_cluster(node: NodeProcess, project: Path) -> None:
    (project / "formatted").write_text("old\n")
    (project / "deleted").write_text("old\n")
    job = run(node, project, "-d", "sh", "-c", "echo job | tee notes formatted").id
    (project / "notes").write_text("mine\n")
    (project / "train.sh").write_text("mine\n")
    (project / "deleted").unlink()
    said = run(node, project.parents[1], "--attach", job)
    assert (said.code, said.out) == (0, "job\n"), said.err
    files = {path.name: path.read_text() for path in project.iterdir() if path.is_file()}
    assert files == {"notes": "mine\n", "train.sh": "mine\n", "formatted": "job\n"}
    assert [path.read_text() for path in project.glob("p2p-runs/*/*")] == ["job\n"]
    assert "kept your notes" in said.err


def test_result_that_was_edited_before_the_submission_moves_aside(node: NodeProcess, project: Path) -> None:
    run(node, project, "sh", "-c", "echo 1 > report")
    (project / "report").write_text("mine\n")
    said = run(node, project, "sh", "-c", "echo 1 > report")
    folder = said.err.partition("the job changed report (for the old version: ")[2].partition(")")[0]
    assert (project / "report").read_text() == "1\n"
    assert Path(folder, "sub/report").read_text() == "mine\n"


def test_grid_puts_each_run_into_its_own_folder(node: NodeProcess, project: Path) -> None:
    said = run(node, project, "--gpus", 0, "--grid", "code=0,1", "sh", "train.sh", "{code}", "{code}")
    assert said.code == 120 and "1 completed, 1 failed" in said.out, said.err
    files = sorted(path for path in project.glob("p2p-runs/**/*") if path.is_file())
    assert [path.read_text() for path in files] == ["0\n", "1\n"]


def test_home_folder_is_not_uploaded(node: NodeProcess, tmp_path: Path) -> None:
    p2pctl("run", "true", via=node, cwd=tmp_path, HOME=str(tmp_path)).refused(USAGE, "--working-dir")


def test_submit_warns_about_a_folder_that_no_node_has(node: NodeProcess, tmp_path: Path) -> None:
    assert "which no node has" in p2pctl("submit", "--cwd", tmp_path / "absent", "true", via=node).err
    assert p2pctl("submit", "true", via=node, cwd=tmp_path).err == ""


@pytest.fixture
def local_url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Replaces the default address, and ends the processes of a node that was started there."""
    monkeypatch.setattr(target, "LOCAL_URL", f"http://127.0.0.1:{free_port()}")
    yield target.LOCAL_URL
    for process in psutil.process_iter(["cwd", "cmdline"]):
        if any(
            str(tmp_path / "state") in (text or "") for text in (process.info["cwd"], *(process.info["cmdline"] or ()))
        ):
            process.kill()


def test_concurrent_first_runs_start_one_node(project: Path, tmp_path: Path, local_url: str) -> None:
    code = (
        f"import sys, coordination.http.target as t, p2p.cli.main as m; t.LOCAL_URL = {local_url!r}; sys.exit(m.main())"
    )
    line = [sys.executable, "-c", code, "run", "echo", "hello"]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    runs = [subprocess.Popen(line, cwd=project, env=environment(), text=True, **pipes) for _ in range(2)]
    outs, errs = zip(*(process.communicate(timeout=HUNG) for process in runs), strict=True)
    assert outs == ("hello\n", "hello\n"), errs
    assert "".join(errs).count("p2pctl node stop") == 1
    assert len(p2pctl("jobs", "--json").json["jobs"]) == 2
    assert "node local has stopped" in p2pctl("node", "stop", cwd=tmp_path).out
    assert str(tmp_path / "state") in p2pctl("node", "status", cwd=tmp_path).err


@pytest.mark.parametrize("configured_by", ["url", "variable", "inventory"])
def test_unreachable_cluster_starts_no_node(project: Path, tmp_path: Path, local_url: str, configured_by: str) -> None:
    if configured_by == "inventory":
        (tmp_path / "config/p2p/fleet").mkdir(parents=True)
        (tmp_path / "config/p2p/fleet/hosts.yaml").touch()
    flags = ["--url", local_url] if configured_by == "url" else []
    variables = {"P2P_URL": local_url} if configured_by == "variable" else {}
    assert p2pctl("run", *flags, "true", cwd=project, **variables).code == UNREACHABLE
    assert not (tmp_path / "state/p2p/node").exists()
