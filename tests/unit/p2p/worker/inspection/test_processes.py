"""Diagnosing a silent job: which process the others wait for, and what blocks that process."""

from __future__ import annotations

import asyncio
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from coordination.errors import Refused
from p2p.loops import process_watch
from p2p.loops.process_watch import ProcessWatchLoop
from p2p.runner.linux import processes
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import NO_MASK
from p2p.worker.attempt.records import AttemptProgress
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.inspection.processes import ENDED, STOPPED, WAITS, WORKS, Idle, InspectedProcess, as_tree
from p2p.worker.inspection.summary import story
from p2p.worker.inspection.waits import CHILD, ThreadWait, wait_of
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

FOR_CHILD, LOCK = ThreadWait(CHILD, "waits for its child to exit"), ThreadWait("lock", "waits for a lock")


def process(pid: int, command: str, state: str = WAITS, *, parent: int = 1, **more: Any) -> InspectedProcess:
    usual: dict[str, Any] = {
        "depth": 0, "wait": LOCK if state == WAITS else None, "idle": Idle(2_400.0), "threads": 1, "cpu_percent": 0.0,
        "memory_mb": 1.0, "read_bytes_per_second": 0, "written_bytes_per_second": 0,
    }  # fmt: skip
    return InspectedProcess(pid=pid, parent=parent, command=command, state=state, **(usual | more))


@pytest.mark.parametrize(
    ("found", "said"),
    [
        (
            [process(5, "sh run.sh", wait=FOR_CHILD), process(6, "python train.py", parent=5)],
            "it has done nothing for 40 min: `python train.py` (pid 6) waits for a lock",
        ),
        (
            [process(5, "python main.py"), process(6, "python", ENDED, parent=5, idle=Idle(180.0, at_least=True))],
            "it has done nothing for 40 min: `python` (pid 6) has exited at least 3 min ago, and `python main.py` "
            "(pid 5), which started it, still waits for a lock",
        ),
        (
            [process(5, "python main.py"), process(6, "a", ENDED, parent=5), process(7, "b", parent=5, idle=Idle(1.0))],
            "it waits: `b` (pid 7) waits for a lock",
        ),
        (
            [process(5, "python train.py", STOPPED)],
            "it has done nothing for 40 min: `python train.py` (pid 5) is stopped; "
            "unless the cluster has paused it, `kill -CONT 5` resumes it",
        ),
        (
            [process(5, "a"), process(6, "b", WORKS, parent=5, cpu_percent=250.0, read_bytes_per_second=5_000_000)],
            "it is working, and uses 2.5 cores, 5 MB/s of disk I/O; the busiest process is `b` (pid 6)",
        ),
        ([process(5, "a", ENDED)], "all its processes have exited, and its result is about to be reported"),
    ],
    ids=["the end of a chain", "a dead worker", "one worker of two is dead", "stopped", "works", "over"],
)
def test_summary_names_what_the_job_waits_for(found: list[InspectedProcess], said: str) -> None:
    assert story(found) == said


def test_process_that_spins_while_its_gpus_idle_is_reported_as_waiting() -> None:
    found = [process(5, "python train.py", WORKS, cpu_percent=100.0)]
    assert "only waits for its GPU" in story(found, gpus=1, gpu_percent=0.0)
    assert "uses 100 % of a core, 90 % of its busiest GPU" in story(found, gpus=1, gpu_percent=90.0)
    assert "only waits" not in story(found, gpus=1, gpu_percent=None), "GPU utilization is unknown"


def test_parents_come_before_their_children() -> None:
    stats = {pid: stat(pid, parent) for pid, parent in ((9, 4), (4, 1), (5, 4), (6, 5), (2, 1))}
    assert [(row.pid, depth) for row, depth in as_tree(stats)] == [(2, 0), (4, 0), (5, 1), (6, 2), (9, 1)]


def stat(pid: int, parent: int) -> processes.Stat:
    return processes.Stat(pid, "S", parent, pid, pid, 0.0, 7, 1.0)


@contextmanager
def waiting(*command: str) -> Iterator[int]:
    """Start a process, yield its pid and kill it on exit."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as child:
        try:
            yield child.pid
        finally:
            child.kill()


@pytest.mark.skipif(not Path("/proc/self/wchan").exists(), reason="this kernel has no /proc/PID/wchan")
def test_file_that_blocks_a_process_is_identified(tmp_path: Path) -> None:
    pipe = tmp_path / "a pipe"
    os.mkfifo(pipe)
    with waiting("cat", str(pipe)) as pid:
        found = wait_until(lambda: (wait := wait_of(pid, pid, disk=False)).kind == "pipe" and wait)
        assert found.words == "waits for another process to open the other end of a pipe"
        assert found.file in (str(pipe), ""), "empty if this user lacks permission"


def watch_of(pid: int, folder: Path = Path("/nonexistent"), **more: Any) -> ProcessWatchLoop:
    job = SimpleNamespace(pid=pid, ended=False, key=("j", 1), gpus=(), spec=ClaimedSpec({}), mask=NO_MASK)
    job.progress, job.folder = AttemptProgress(), folder
    jobs = SimpleNamespace(jobs={("j", 1): job}, gpu_grants=list, node="n1")
    worker: Any = SimpleNamespace(allocations=jobs, runner=SimpleNamespace(runner_pid=None))
    return ProcessWatchLoop(worker, NodeGpuReading, **more)


async def test_idle_time_of_a_process_is_tracked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process_watch, "MEASURE_SECONDS", 0.0)
    now = [1_000.0]
    with waiting("sleep", "1000") as pid:
        watch = watch_of(pid, clock=lambda: now[0])
        for _ in range(5):
            await watch.turn()
            now[0] += 600
        view = await watch.look(("j", 1))
    assert view is not None
    assert [(row.state, row.idle.seconds) for row in view.processes] == [(WAITS, 3_000.0)]
    assert await watch.look(("another", 1)) is None


async def test_job_is_idle_for_no_longer_than_since_its_last_output(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process_watch, "MEASURE_SECONDS", 0.0)
    (tmp_path / "stderr").touch()
    (tmp_path / "stdout").write_text("step 1\n")
    os.utime(tmp_path / "stdout", (0, time.time() - 1_201))
    with waiting("sleep", "1000") as pid:
        view = await watch_of(pid, tmp_path).look(("j", 1))
    assert view is not None
    assert story([process(5, "a")], silent_seconds=view.silent_seconds).startswith("it has done nothing for 20 min")


async def test_hung_read_of_a_process_times_out_and_blocks_one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process_watch, "READ_SECONDS", 0.01)
    goes_on, ended = threading.Event(), threading.Event()

    def hang(*_: object) -> list[Any]:
        goes_on.wait(HUNG)
        ended.set()
        return []

    monkeypatch.setattr(process_watch.job_processes, "members", hang)
    watch = watch_of(os.getpid())
    for _ in range(2):
        with pytest.raises(Refused, match="took more than"):
            await watch.look(("j", 1))
    threads = [thread for thread in threading.enumerate() if thread.name == "processes"]
    assert len(threads) == 1, "no second reader is started"
    goes_on.set()
    await asyncio.to_thread(threads[0].join, HUNG)
