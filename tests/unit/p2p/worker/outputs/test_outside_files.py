"""Files that a job writes outside its project: which are named, and how they are fetched."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from coordination.job_warnings import Trait, has
from coordination.leader.monitoring import snapshot_warnings
from p2p.runner.client import ActivitySample
from p2p.runner.containers import unkept
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.outputs import image_notes, named_paths, outside_files, outside_search
from p2p.worker.outputs.outside_files import OutsideFiles
from p2p.worker.outputs.undeclared import UndeclaredFiles
from p2p.worker.to_leader.activity import changed_progress

NODE = UndeclaredFiles(node="n1", host="box")


def write(folder: Path, *paths: str, text: str = "data") -> None:
    for path in paths:
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)


class Host:
    """Has a home, a temporary directory and a node. In texts, ``<>`` stands for the directory above them."""

    def __init__(self, top: Path) -> None:
        self.top, self.outside = top, OutsideFiles(NODE, lambda: None, {})

    def start(self, command="python train.py", files=None, **fields) -> LocalJob:
        words = shlex.split(command.replace("<>", str(self.top)))
        spec = ClaimedSpec({"working_dir": "0" * 64, "output_paths": ["."], "command": words, **fields})
        job = LocalJob(id="a", attempt=1, spec=spec, directory=f"{self.top}/node/jobs/a.1")
        for path, text in {"work/train.py": "", **(files or {})}.items():
            write(job.folder, path, text=text.replace("<>", str(self.top)))
        NODE.mark_start(job)
        job.phase, job.started_ms = Phase.RUNNING, time.time_ns() // 1_000_000 - 100
        return job

    async def finish(self, job: LocalJob) -> list[str]:
        """Returns the places that the warning names."""
        job.phase = Phase.STORING
        self.warnings = await self.outside.warnings(job, None)
        return [path.removeprefix(f"{self.top}/") for warning in self.warnings for path in warning["fields"]["paths"]]


@pytest.fixture
def host(tmp_path, monkeypatch):
    for variable, name in (("HOME", "home"), ("TMPDIR", "tmp")):
        (tmp_path / name).mkdir()
        monkeypatch.setenv(variable, str(tmp_path / name))
    return Host(tmp_path)


@pytest.mark.parametrize(
    ("command", "files", "written"),
    [
        ("python train.py '~/results'", {}, "home/results/scores.json"),
        ("python train.py '--out=<>/my disk'", {}, "my disk/run/scores.json"),
        ("sh -c 'echo 1 > $HOME/scores.json'", {}, "home/scores.json"),
        ("python train.py <>/tmp", {"work/train.py": "save(folder / f'scores_{n}.json')"}, "tmp/scores_1.json"),
        ("python train.py", {"work/train.py": "default='<>/tmp/demo-run'"}, "tmp/demo-run/scores.json"),
        ("python train.py", {"work/src/a.py": "f'<>/tmp/run-{time()}'"}, "tmp/run-17/scores.json"),
        ("python train.py", {"work/train.py": 'Path.home() / "a" / "b"'}, "home/a/b/scores.json"),
        ("python train.py", {"work/train.py": "join(gettempdir(), 'demo')"}, "tmp/demo/scores.json"),
        ("python train.py", {"work/conf/a.yaml": "out: ${oc.env:HOME}/runs"}, "home/runs/scores.json"),
        ("python train.py", {"work/runs.db": "\0\1file://<>/me/mlruns/1active\0"}, "me/mlruns/1/a/scores.json"),
        ("python train.py", {"stderr": "Results are in <>/disk/a1."}, "disk/a1/scores.json"),
        ("python train.py ../scores.json", {}, "node/jobs/a.1/scores.json"),
        ("python train.py", {}, "node/jobs/a.1/results/scores.json"),
        ("python train.py ../../results", {}, "node/jobs/results/scores.json"),
        ("python train.py .venv/out", {}, "node/jobs/a.1/work/.venv/out/scores.json"),
    ],
)
async def test_file_is_found_wherever_the_job_names_its_place(host, command, files, written):
    job = host.start(command, files)
    write(host.top, written, "home/other/model.pt", "home/a/other.pt", "tmp/other/model.pt", "tmp/other.pt")
    assert await host.finish(job) == [written]


async def test_variables_links_and_inputs_lead_to_files(host):
    (host.top / "linked").mkdir()
    job = host.start(env={"OUT": f"{host.top}/set"}, links={"out": f"{host.top}/linked"}, inputs={"data": {}})
    (job.work / "out").symlink_to(host.top / "linked")
    write(host.top, "set/a", "linked/b", "node/jobs/a.1/work/data/c")
    assert sorted(await host.finish(job)) == ["linked/b", "node/jobs/a.1/work/data/c", "set/a"]
    assert not any("data/c" in warning["message"] for warning in NODE.left_behind(job))


async def test_write_counts_although_the_runner_notes_the_start_later(host):
    job = host.start(files={"work/data/given": "data"}, inputs={"data": {}})
    write(job.work, "data/new")
    job.started_ms = time.time_ns() // 1_000_000 + 1
    assert await host.finish(job) == ["node/jobs/a.1/work/data/new"]


async def test_caches_node_data_and_unchanged_files_are_not_named(host):
    write(host.top, "disk/dataset/old.npy")
    log = "<>/tmp/torchinductor_me/a ~/.cache/hf <>/other-node/files <>/node/jobs/b.1 <>/node/jobs/a.1/stdout <>/tmp"
    job = host.start("python train.py <>/disk --cache-dir <>/hub", {"stdout": log}, env={"HF_HOME": f"{host.top}/hf"})
    write(host.top, "tmp/torchinductor_me/a/b.so", "home/.cache/hf/model.bin", "hub/model.bin", "hf/model.bin")
    write(host.top, "other-node/node.lock", "other-node/raft.db", "other-node/files/a", "node/jobs/b.1/work/model.pt")
    write(host.top / "disk", "env/pyvenv.cfg", "env/lib/a.so", "pymp-a/b", "tmpa1b2c3d4/a.json", "edited.py", "gone")
    write(host.top / "disk", "empty", text="")
    write(job.folder, "stdout", text=log.replace("<>", str(host.top)))
    (host.top / "disk/gone").unlink()
    assert await host.finish(job) == []


async def test_files_of_other_programs_and_jobs_are_not_named(host):
    job = host.start("python train.py <>/runs/1", {"work/train.py": "default='<>/runs'"})
    write(host.top, "runs/1/model.pt", "runs/2/model.pt", "runs/1/monitor.log")
    with (host.top / "runs/1/monitor.log").open("a"):
        assert await host.finish(job) == ["runs/1/model.pt"]


async def test_job_that_declares_its_outputs_is_not_observed(host):
    job = host.start("python train.py <>/disk", output_paths=["out"])
    write(host.top, "disk/model.pt")
    assert await host.finish(job) == []


async def test_script_copies_exactly_the_files_that_were_written(host):
    write(host.top, "it's/dataset")
    job = host.start('python train.py "<>/it\'s/out"')
    write(host.top, "it's/out/-odd\nname", "it's/out/last/model.pt")
    assert await host.finish(job) == ["it's/out"]
    [warning] = host.warnings
    assert "(2 files, " in warning["message"] and "on node n1 (host box)" in warning["message"]
    (outputs := host.top / "outputs").mkdir()
    script = re.search(r"-- (sh \S+)\)$", warning["message"])[1]
    subprocess.run(script.split(), env=os.environ | {"P2P_OUTPUT_DIR": str(outputs)}, check=True)
    assert {str(path.relative_to(outputs)) for path in outputs.rglob("*")} == {"-odd\nname", "last", "last/model.pt"}


async def test_open_file_reveals_its_directory_while_the_job_runs(host, monkeypatch):
    monkeypatch.setattr(outside_files, "FIRST_SEARCH_SECONDS", 0)
    job = host.start()
    write(host.top, "home/library/events", "home/library/model.pt")
    with (host.top / "home/library/events").open("a") as events:
        program = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=events)
    with program:
        job.pid = program.pid
        host.outside.sample([job])
        await host.outside.check(job)
    sample = ActivitySample(
        job=job.id, attempt=1, cpu_seconds=0, rss_mb=0, stdout_bytes=0, stderr_bytes=0, progress_mtime_ms=0
    )
    lease = SimpleNamespace(progress=changed_progress([job], {job.key: sample})[job.key])
    warning = snapshot_warnings._snapshot_warning(lease)
    assert has(warning, Trait.URGENT) and "home/library' (2 files" in warning["message"]
    assert await host.finish(job) == ["home/library"]


async def test_search_of_a_large_dataset_is_bounded_and_finds_the_result(host, monkeypatch):
    monkeypatch.setattr(outside_search, "MOST_EFFORT", 1)
    for number in range(2 * outside_search.MOST_UNCHANGED):
        (host.top / f"data/{number % 40}/{number}").mkdir(parents=True)
    job = host.start("python train.py <>/data <>/out")
    write(host.top, "out/a")
    listed, scandir = [], os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: listed.append(str(path)) or scandir(path))
    assert await host.finish(job) == ["out/a"]
    assert sum(path.startswith(f"{host.top}/data") for path in listed) <= outside_search.MOST_UNCHANGED_BELOW_PATH


async def test_search_that_hangs_does_not_hold_up_the_result(host, monkeypatch):
    monkeypatch.setattr(outside_files, "HUNG_SECONDS", 0.01)
    mounted = threading.Event()
    monkeypatch.setattr(outside_search.Search, "files", lambda *_, **__: mounted.wait() and [])
    assert await host.finish(host.start()) == []
    mounted.set()


def test_small_files_that_were_deleted_with_the_container_are_named(host):
    job = host.start(image="tools:1")
    lost = {"/tmp/demo/scores.json": 9, "/tmp/torchinductor_root/a.so": 1 << 30, "/tmp/tmpa1b2c3d4": 9}
    (job.folder / unkept.FILE).write_text(json.dumps({"lost": lost, "rescued": {}}))
    [warning] = image_notes.warnings(job, has_failed=False)
    assert "container: '/tmp/demo/scores.json' (to keep" in warning["message"]


def test_encoded_picture_is_not_taken_for_a_path(host: Host) -> None:
    """Resolving a path takes quadratic time, so a notebook with a picture would keep the node busy for minutes."""
    job = host.start(files={"work/plot.py": f"'/9j/{'4AAQ/' * 2_000}', '/data/out'"})
    assert named_paths.find(job, "/home/user", "/tmp", 1).others == ["/data/out"]


def test_search_reads_no_file_of_a_running_retry(host: Host) -> None:
    """A read of a restored file, such as the settings that a trainer has saved, would count as the job's resuming."""
    job = host.start(files={"work/runs/1/args.yaml": "project: /data/out"})
    job.attempt = 2
    assert named_paths.find(job, "/home/user", "/tmp", 1).others == []
    job.phase = Phase.STORING
    assert named_paths.find(job, "/home/user", "/tmp", 1).others == ["/data/out"]
