"""Files from a user's point of view: upload a folder from a laptop to three nodes without a shared disk, and fetch the
results."""

from __future__ import annotations

import json
import shlex
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from p2p.transfer.sending.scan import scan
from tests.support import cli as cli_process
from tests.support import forked_shell
from tests.support.cli import DONE, REFUSED, USAGE, begin
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.sources.documents import Page, run

ODD_NAMES = ("with space", "two\nlines", "データ/重み.bin", "-rf", "a'b\"c$d", "\x1b[2J")
TRAIN = """
import os, pathlib, sys
import settings
seed = sys.argv[2]
data = pathlib.Path("data/imagenet-mini/labels.txt").read_text()
out = pathlib.Path(os.environ["P2P_OUTPUT_DIR"])
(out / "model.txt").write_text(f"{settings.NAME} {seed} {data}")
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    folder = tmp_path_factory.mktemp("files")
    offer = folder / "resources.yaml"
    gpus = [{"model": "A100", "memory_mb": 40_000}] * 4
    offer.write_text(yaml.safe_dump({"cpus": 16, "memory_mb": 16_000, "gpus": gpus}))
    with ClusterProcesses(folder, 3, flags=["--no-populate", "--resources", str(offer)]) as made:
        yield made.start(voters=3)


@pytest.fixture(scope="module")
def laptop(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A user's project folder, unknown to the nodes."""
    folder = tmp_path_factory.mktemp("laptop")
    (folder / "train.py").write_text(TRAIN)
    (folder / "settings.py").write_text("NAME = 'mine'\n")
    (folder / "pyproject.toml").write_text('[project]\nname = "mine"\nversion = "1"\nrequires-python = ">=3.11"\n')
    (folder / "imagenet-mini").mkdir()
    (folder / "imagenet-mini/labels.txt").write_text("cat")
    return folder


def submitted(line: str, laptop: Path, via: NodeProcess) -> str:
    """Run a `p2pctl submit` command line and return the job id."""
    return p2pctl(*shlex.split(line)[1:], via=via, cwd=laptop).id


def test_sweep_is_submitted_from_a_laptop_and_its_results_are_fetched(cluster: ClusterProcesses, laptop: Path) -> None:
    one, two, three = cluster.all
    said = p2pctl("files", "put", "imagenet-mini/", "data/imagenet-mini", via=one, cwd=laptop)
    assert (said.code, said.out) == (DONE, "data/imagenet-mini@1: 1 file, 3 B, 3 B sent\n")
    array = submitted(
        "p2pctl submit --working-dir . --input data/imagenet-mini --gpus 1 --array 1-3 --cpus 0.1"
        " -- uv run train.py --seed {array_index}",
        laptop,
        two,
    )
    said = p2pctl("fetch", "--watch", array, "results/", via=three, cwd=laptop)
    assert said.code == DONE, (said.out, said.err)
    results = laptop / "results"
    assert sorted(int(path.name) for path in results.iterdir()) == [1, 2, 3]
    assert [(results / f"{n}/model.txt").read_text() for n in (1, 2, 3)] == [f"mine {n} cat" for n in (1, 2, 3)]

    again = p2pctl("fetch", array, "results/", via=one, cwd=laptop)
    assert (again.code, again.out) == (DONE, "3 were there already\n")


def job_of(script: str, *flags: object, via: NodeProcess, cwd: Path, code: int = DONE) -> str:
    """Run a shell script as a job in a copy of `cwd`, wait for it, and return its id."""
    flags = ("--working-dir", ".", "--cpus", "0.1", "--max-attempts", "1", *flags)
    id = p2pctl("submit", *flags, "--", "sh", "-c", script, via=via, cwd=cwd).id
    said = p2pctl("wait", id, via=via)
    assert said.code == code, said.out
    return id


@pytest.mark.quick
def test_odd_names_empty_folders_and_links_round_trip(cluster: ClusterProcesses, tmp_path: Path) -> None:
    mine, back = tmp_path / "mine", tmp_path / "back"
    for name in ODD_NAMES:
        path = mine / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    (mine / "nothing here").mkdir()
    (mine / "empty").touch()
    (mine / "run").write_text("#!/bin/sh")
    (mine / "run").chmod(0o755)
    (mine / "link").symlink_to("with space")
    job = job_of('cp -a . "$P2P_OUTPUT_DIR"', via=cluster["n1"], cwd=mine)
    said = p2pctl("fetch", job, back, via=cluster["n3"])
    assert said.code == DONE, said.err
    assert said.out.startswith(f"{back}: 8 files, ")
    assert scan(back).tree == scan(mine).tree


@pytest.mark.quick
def test_fetch_keeps_modified_files_and_restores_deleted_ones(cluster: ClusterProcesses, tmp_path: Path) -> None:
    asked = cluster["n2"]
    job = job_of('for name in a b c; do echo $name > "$P2P_OUTPUT_DIR/$name"; done', via=asked, cwd=tmp_path)
    said = p2pctl("fetch", job, via=asked, cwd=tmp_path)
    assert said.out == f"{job}: 3 files, 6 B\n"
    here = tmp_path / job
    (here / "a").write_text("mine")
    (here / "b").unlink()
    (here / "d").write_text("mine too")
    said = p2pctl("fetch", job, here, via=asked)
    assert (said.code, said.out) == (REFUSED, f"{here}: 1 file, 2 B\n")
    assert "there already" not in p2pctl("fetch", job, here, via=asked).out
    assert f"not overwritten, because it differs from the output of {job}: {here}/a" in said.err
    assert {path.name: path.read_text() for path in here.iterdir()} == {
        "a": "mine", "b": "b\n", "c": "c\n", "d": "mine too",
    }  # fmt: skip
    assert f"left:        3 files, 6 B: p2pctl fetch {job}" in p2pctl("job", job, via=asked).out


@pytest.mark.quick
def test_outputs_of_a_failed_attempt_are_kept_separately(cluster: ClusterProcesses, tmp_path: Path) -> None:
    asked = cluster["n1"]
    job = job_of('echo half > "$P2P_OUTPUT_DIR/model"; exit 3', via=asked, cwd=tmp_path, code=3)
    said = p2pctl("fetch", job, "newest", via=asked, cwd=tmp_path)
    assert (said.code, (tmp_path / "newest/model").read_text()) == (REFUSED, "half\n")
    assert said.out.startswith("newest: 1 file, 5 B (failed; attempt 1 ended ")
    p2pctl("fetch", "--completed", job, "out", via=asked, cwd=tmp_path).refused(REFUSED, "failed, so it is skipped")
    assert not (tmp_path / "out").exists()
    assert p2pctl("fetch", "--failed", job, "out", via=asked, cwd=tmp_path).out == "out/attempt-1: 1 file, 5 B\n"
    assert p2pctl("fetch", "--attempt", 1, job, "out", via=asked, cwd=tmp_path).out == "1 was there already\n"
    said = p2pctl("submit", "--wait", "--no-cwd", "--", "sh", "-c", "echo 1 > $P2P_OUTPUT_DIR/a", via=asked)
    assert (said.code, said.out) == (DONE, "")
    assert "has left 1 file, 2 B: p2pctl fetch" in said.err
    bare = job_of('mkdir "$P2P_OUTPUT_DIR/nothing in it"', via=asked, cwd=tmp_path)
    assert p2pctl("fetch", bare, "bare", via=asked, cwd=tmp_path).out == "bare: 0 files, 0 B\n"
    assert (tmp_path / "bare/nothing in it").is_dir()
    none = job_of("true", via=asked, cwd=tmp_path)
    p2pctl("fetch", none, via=asked, cwd=tmp_path).refused(REFUSED, "wrote no files in its working directory")


def test_each_member_of_a_gang_has_a_folder(cluster: ClusterProcesses, tmp_path: Path) -> None:
    job = job_of('echo $RANK > "$P2P_OUTPUT_DIR/rank"', "--nodes", 3, via=cluster["n1"], cwd=tmp_path)
    assert p2pctl("fetch", job, "out", via=cluster["n2"], cwd=tmp_path).code == DONE
    assert [(tmp_path / f"out/rank-{rank}/rank").read_text() for rank in range(3)] == ["0\n", "1\n", "2\n"]
    assert (tmp_path / "out/rank").samefile(tmp_path / "out/rank-0/rank")


@pytest.mark.campaign("variants")
def test_an_array_is_followed_through_ctrl_c_and_a_restart_of_the_node(
    cluster: ClusterProcesses, tmp_path: Path
) -> None:
    asked, gate = cluster["n2"], tmp_path / "gate"
    script = f'[ $0 -lt 3 ] || while [ ! -e {gate} ]; do sleep 0.1; done; echo $0 > "$P2P_OUTPUT_DIR/seed"'
    flags = ("--array", "1-4", "--cpus", "0.1", "--node", "n1", "--no-cwd")
    array = p2pctl("submit", *flags, "--", "sh", "-c", script, "{array_index}", via=asked).id
    out = tmp_path / "out"
    process = begin("fetch", "--watch", array, out, via=asked)
    wait_until(lambda: (out / "1/seed").exists() and (out / "2/seed").exists())
    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=HUNG)
    assert (process.returncode, b"interrupted; downloaded files are kept" in err) == (130, True), err
    process = begin("fetch", "--watch", array, out, via=asked)
    assert process.stderr is not None
    asked.kill()
    gate.touch()
    asked.start()
    said, err = process.communicate(timeout=2 * HUNG)
    assert process.returncode == DONE, err
    *came, there = said.decode().splitlines()
    assert (sorted(came), there) == ([f"{out}/3: 1 file, 2 B", f"{out}/4: 1 file, 2 B"], "2 were there already")
    cluster.wait_voters(3)


@pytest.mark.campaign("variants")
def test_a_watch_continues_through_another_node_when_its_own_dies(cluster: ClusterProcesses, tmp_path: Path) -> None:
    asked, gate, out = cluster["n2"], tmp_path / "gate", tmp_path / "out"
    script = f'[ $0 = 1 ] || while [ ! -e {gate} ]; do sleep 0.1; done; echo $0 > "$P2P_OUTPUT_DIR/seed"'
    flags = ("--array", "1-2", "--cpus", "0.1", "--node", "n1", "--no-cwd")
    array = p2pctl("submit", *flags, "--", "sh", "-c", script, "{array_index}", via=asked).id
    process = begin("fetch", "--watch", array, out, via=asked)
    wait_until((out / "1/seed").exists)
    asked.kill()
    try:
        gate.touch()
        _, err = process.communicate(timeout=2 * HUNG)
    finally:
        process.kill()
        asked.start()
    assert (process.returncode, (out / "2/seed").read_text()) == (DONE, "2\n"), err
    cluster.wait_voters(3)


def test_watch_fetches_the_snapshot_of_a_running_job_and_then_its_result(
    cluster: ClusterProcesses, tmp_path: Path
) -> None:
    asked, gate, mine, out = cluster["n1"], tmp_path / "gate", tmp_path / "mine", tmp_path / "out"
    mine.mkdir()
    save = "mkdir run; cd run; echo 1 > log; echo 1 > step-1"
    script = f"{save}; while [ ! -e {gate} ]; do sleep 0.1; done; echo 2 >> log; mv step-1 step-2"
    flags = ("--working-dir", ".", "--output", "run", "--cpus", "0.1")
    job = p2pctl("submit", *flags, "--", "sh", "-c", script, via=asked, cwd=mine).id
    process = begin("fetch", "--watch", job, out, via=asked)
    wait_until((out / "run/step-1").exists)
    with (out / "run/log").open() as log:
        gate.touch()
        said, err = process.communicate(timeout=2 * HUNG)
        assert (process.returncode, log.read()) == (DONE, "1\n2\n"), err
    assert b"(running; snapshot taken " in said
    assert sorted(path.name for path in (out / "run").iterdir()) == ["log", "step-2"]


def test_example_in_the_fetch_guide_works(cluster: ClusterProcesses, tmp_path: Path) -> None:
    with Page("docs/guides/fetch.md") as page:
        script = "\n".join(page.take("bash"))
    (tmp_path / "train.py").write_text(
        "import os\nos.mkdir('out')\n"
        "for name in 'best.ckpt', 'last.ckpt', 'metrics.csv': open(f'out/{name}', 'w').write(os.environ['P2P_JOB_ID'])"
    )
    (tmp_path / ".gitignore").write_text("results/\nruns/\n")
    run(script, tmp_path, P2P_URL=cluster["n1"].url, PATH=forked_shell.search_path())

    def names(folder: str) -> list[str]:
        return sorted(path.name for path in (tmp_path / folder / "out").iterdir())

    assert names("results") == names("crash/attempt-1") == names("final/1") == ["best.ckpt", "last.ckpt", "metrics.csv"]
    assert (names("runs/2"), names("runs/3")) == (["best.ckpt", "metrics.csv"], ["metrics.csv"])
    report = json.loads((tmp_path / "fetched.json").read_text())
    assert (len(report["fetched"]), report["partial"], report["nothing"]) == (3, [], [])


def test_files_commands_accept_common_spellings_of_names(cluster: ClusterProcesses, tmp_path: Path) -> None:
    asked = cluster["n3"]

    def files(*words: object, code: int = DONE) -> str:
        said = p2pctl("files", *words, via=asked, cwd=tmp_path)
        assert said.code == code, said.err
        return said.out if code == DONE else said.err

    (tmp_path / "best.pt").write_text("one")
    assert files("put", "best.pt", "./models/best/", "--tag", "promoted") == "models/best@1: 1 file, 3 B, 3 B sent\n"
    assert files("put", "best.pt", "models/best") == "models/best@1: 1 file, 3 B, unchanged\n"
    (tmp_path / "best.pt").write_text("two")
    files("put", "best.pt", "models/best")
    assert files("get", "models/best@v1", "old") == "old: models/best@1, 1 file, 3 B\n"
    assert "no version of models/best has the tag 'good'" in files("get", "models/best@good", code=USAGE)
    files("put", "best.pt", "models/best", "--tag", "good")
    assert files("get", "models/best@good", "good") == "good: models/best@2, 1 file, 3 B\n"
    assert files("get", "models/best@latest", "old") == "old: models/best@2, 1 file, 3 B\n"
    assert (tmp_path / "old").read_text() == "two"
    (tmp_path / "folder").mkdir()
    assert files("get", "models/best", "folder") == "folder/best: models/best@2, 1 file, 3 B\n"
    shown = files("show", "models/best").splitlines()
    assert [line.split()[0] for line in shown] == ["VERSION", "models/best@2", "models/best@1"]
    for line, offered in (("files get mod", "models/best"), ("files get models/best@", "models/best@2\nmodels/best@1")):
        words = {"COMP_WORDS": f"p2pctl {line}", "COMP_CWORD": "3", "_P2PCTL_COMPLETE": "complete_bash"}
        assert cli_process.p2pctl(via=asked, **words).out.strip() == offered
    assert files("drop", "models/best@latest").startswith("dropped version 2 of models/best; freed ")
    assert files("drop", "models/best").startswith("dropped 1 version of models/best; freed ")
    assert "p2pctl files" in files("get", "models/best", code=REFUSED)
    assert "PATH comes first" in files("put", "models/best", "folder", code=USAGE).replace("path", "PATH")
