"""When a silence becomes a finding, on a simulated clock."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from p2p.loops.hang_watch import HangWatchLoop
from p2p.runner.linux.processes import Stat
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.hangs.inquiry import Inquiry, ProgressRhythm
from p2p.worker.hangs.output import RecentLines, point_of
from p2p.worker.hangs.probes import HangProbe, ProbedProcess
from p2p.worker.hangs.samples import Counters, GpuSample, JobSample, Thread
from p2p.worker.hangs.verdict import HangEvidence
from p2p.worker.inspection.python_stack import PythonStack, StackFrame
from p2p.worker.inspection.waits import ThreadWait

PID, TURN = 7, 5
STEPS, NOTHING, SPIN = Counters(0.5, 0, 50, 900, 900), Counters(), Counters(1.0, 0, 100)
IN_PYTHON = PythonStack((StackFrame("/p/train.py", "main", 9),), has_gil=True)
IN_CUDA = IN_PYTHON._replace(has_gil=False)


class Job:
    """A process with one thread, which waits for a lock unless it uses the CPU."""

    def __init__(self, *, watts: float | None = None) -> None:
        self.inquiry, self.now, self.stack = Inquiry(ProgressRhythm(0.0)), 0.0, IN_PYTHON
        self.state, self.wait = "S", ThreadWait("lock", "waits")
        self.watts: Callable[[], float] | None = None if watts is None else lambda: watts
        self._used, self._progress_at = Counters(), float("-inf")

    def run(self, seconds: float, rates: Counters) -> tuple[float, HangEvidence] | None:
        """Returns the first finding, and the seconds until it came."""
        for elapsed in range(TURN, int(seconds) + 1, TURN):
            self.now += TURN
            self._used = Counters(*(used + TURN * rate for used, rate in zip(self._used, rates, strict=True)))
            self._progress_at = self.now if rates is STEPS else self._progress_at
            self._turn()
            if finding := self.inquiry.finding(self.now):
                return elapsed, finding
        return None

    def _turn(self) -> None:
        self.inquiry.note_progress(self._progress_at, self.now)
        if self.inquiry.wants_sample(self.now):
            stat = Stat(PID, self.state, 1, PID, PID, self._used.cpu_seconds, 0, 10.0)
            gpus = (GpuSample(100.0, self.watts(), 400.0, frozenset({PID})),) if self.watts else ()
            self.inquiry.add_sample(JobSample(self.now, {PID: stat}, {PID: Thread(PID, "S", 0.0, self._used)}, gpus))
        if activity := self.inquiry.due_probe(self.now):
            process = ProbedProcess("python", stacks=(self.stack,), is_looping=self.stack.has_gil)
            probe = HangProbe("", {PID: process}, {PID: self.wait})
            self.inquiry.add_probe(activity, probe, self.now)


def trained(**more: float) -> Job:
    job = Job(**more)
    assert job.run(300, STEPS) is None
    return job


@pytest.mark.parametrize(("longest", "at_most"), [(0, 60), (15, 60), (100, 400), (500, 2_000)])
def test_hang_is_certain_after_a_minute_or_four_times_the_longest_silence(longest: int, at_most: int) -> None:
    job = trained()
    assert job.run(longest, Counters(0.3)) is None and job.run(30, STEPS) is None
    seconds, finding = job.run(3_000, SPIN) or pytest.fail("no finding")
    assert (seconds, finding.doubt) == (at_most, "")
    assert finding.evidence.startswith("`python` (pid 7) at train.py:9 in main spins without changing its memory")


def test_finding_is_withdrawn_when_the_job_continues() -> None:
    job = trained()
    assert job.run(60, NOTHING) is not None
    assert job.run(30, STEPS) is None


def test_time_in_which_a_job_is_stopped_is_neither_silence_nor_learned() -> None:
    job = trained()
    job.state = "T"
    assert job.run(3_600, NOTHING) is None
    job.state = "S"
    assert job.run(30, STEPS) is None and job.inquiry.limit_seconds == 60


def test_work_during_a_silence_postpones_the_verdict() -> None:
    job = trained()
    assert job.run(300, Counters(0.2, 0, 50)) is None
    seconds, finding = job.run(300, NOTHING) or pytest.fail("no finding")
    assert seconds >= 30 and not finding.doubt


def test_active_job_is_only_reported_and_only_after_ten_limits() -> None:
    assert trained().run(900, Counters(0.2, 0, 50)) == (
        600,
        HangEvidence("its processes compute", "it may still be working"),
    )


def test_job_without_regular_progress_is_only_reported() -> None:
    seconds, finding = Job().run(900, SPIN) or pytest.fail("no finding")
    assert (seconds, finding.doubt) == (600, "it has not made regular progress before")


@pytest.mark.parametrize("rates", [NOTHING, SPIN], ids=["deadlock", "spin"])
def test_hang_after_a_few_steps_is_reported_in_time_but_is_not_certain(rates: Counters) -> None:
    job = Job()
    job.run(TURN, STEPS)
    seconds, finding = job.run(900, rates) or pytest.fail("no finding")
    assert (seconds, finding.doubt) == (60, "it has not made regular progress before")


def test_timed_wait_after_a_few_steps_is_reported_late_and_as_a_timer() -> None:
    job = Job()
    job.wait = ThreadWait("lock", "waits for a lock", has_timeout=True)
    job.run(TURN, STEPS)
    seconds, finding = job.run(900, NOTHING) or pytest.fail("no finding")
    assert (seconds, finding.doubt) == (600, "it waits for a timer")
    assert "waits for a timer" in finding.evidence and "lock" not in finding.evidence


def test_hang_after_ten_seconds_of_steps_is_certain() -> None:
    """That needs the first two turns, so the loop must watch an attempt from its start."""
    now_ms = time.time_ns() // 1_000_000
    started = LocalJob(id="a", attempt=1, spec=ClaimedSpec({}), directory="", pid=PID, started_ms=now_ms)
    worker: Any = SimpleNamespace(allocations=SimpleNamespace(jobs={started.key: started}))
    assert HangWatchLoop(worker, NodeGpuReading, AsyncMock())._running()
    job = Job()
    job.run(2 * TURN, STEPS)
    seconds, finding = job.run(900, NOTHING) or pytest.fail("no finding")
    assert (seconds, finding.doubt) == (60, "")


async def test_sample_from_a_pause_is_neither_evidence_nor_an_excuse() -> None:
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({}), directory="", pid=os.getpid())
    allocations = SimpleNamespace(jobs={job.key: job})
    worker: Any = SimpleNamespace(allocations=allocations, runner=SimpleNamespace(runner_pid=None))
    loop = HangWatchLoop(worker, NodeGpuReading, AsyncMock())
    (attempt,) = loop._running()
    attempt.inquiry = Mock()
    with job.pausing:
        await loop._sample([attempt])
    assert not attempt.inquiry.add_sample.called
    await loop._sample([attempt])
    assert attempt.inquiry.add_sample.called


def test_busy_gpu_at_a_low_and_flat_draw_is_stuck() -> None:
    job = trained(watts=350)
    job.stack, job.watts = IN_CUDA, lambda: 70 + job.now % 3
    _, finding = job.run(60, SPIN) or pytest.fail("no finding")
    assert finding.in_collective and not finding.doubt and "W (earlier 350 W)" in finding.evidence


@pytest.mark.parametrize("watts", [lambda now: 340 + now % 3, lambda now: 400, lambda now: 60 + 9 * (now % 7)])
def test_busy_gpu_at_a_high_or_varying_draw_works(watts: Callable[[float], float]) -> None:
    job = trained(watts=350)
    job.watts = lambda: watts(job.now)
    assert job.run(300, SPIN) is None


@pytest.mark.parametrize(
    ("before", "after", "is_progress"),
    [
        (b"step 1 loss 0.5\n", b"step 2 loss 0.5\n", True),
        (b"12:00:01 loss 0.5\n", b"12:00:02 loss 0.4\n", True),
        (b".", b".", True),
        (b"\r45/100 [00:12<00:15, 3.20it/s]", b"\r46/100 [00:13<00:15, 3.10it/s]", True),
        (b"\r45/100 [00:12<00:15, 3.20it/s]", b"\r45/100 [00:22<00:15, 2.05s/it]", False),
        (b"2026-01-02 12:00:01,123 alive\n", b"2026-01-02 12:00:31,456 alive\n", False),
        (b"step 1\n", b"[Rank 1] Watchdog caught collective operation timeout\n", False),
        (b"stuck for 30 s\n", b"stuck for 60 s\n", False),
        (b"still waiting\n", b"still waiting\n", False),
        (b"step 1\n", b"Successfully installed six\n", True),
        (b"step 1\n", b"step 2 stuck_envs 0 watchdog_resets 0\n", True),
        (b"episode 1 timed out\n", b"episode 2 timed out\n", True),
        (b"step 1 tokens/s 900\n", b"step 2 tokens/s 900\n", True),
        (b"step 1 min 0.0 max 1.0\n", b"step 2 min 0.0 max 1.0\n", True),
        (b"batch 1:100\n", b"batch 1:200\n", True),
        (b"reading 2020-01-01\n", b"reading 2020-01-02\n", True),
    ],
)
def test_output_that_only_repeats_is_no_progress(before: bytes, after: bytes, is_progress: bool) -> None:
    lines = RecentLines()
    lines.add(before)
    assert lines.add(after) == is_progress


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        (b"12:00:01 step 500 loss 0.51 (3.1 it/s)\nevaluating\n", b"14:10:09 step 500 loss 0.49 (2.9 it/s)\n", True),
        (b"step 500 loss 0.5\nevaluating\n", b"step 500 loss 0.5\nstep 501 loss 0.5\n", False),
        (b"step 1 loss 0.9\nstep 2 loss 0.5\n", b"step 2 loss 0.5\n", True),
        (b"loss 2.31\nloss 0.87\n", b"loss 2.30\nloss 0.91\nrank 0 is stuck\n", True),
        (b"loss 2.31\n", b"loss 2.31\nloss 0.87\n", False),
        (b"epoch 1 loss 2.31\n", b"epoch 1 loss 2.31\nepoch 1 loss 0.87\n", False),
        (b"\r45/100 [00:12] loss=0.5", b"\r45/100 [00:12] loss=0.6\r45/100 [00:22] loss=0.5", True),
    ],
)
def test_point_depends_only_on_the_step(tmp_path: Path, first: bytes, second: bytes, is_same: bool) -> None:
    points = set()
    for text in (first, second):
        (tmp_path / "stdout").write_bytes(text)
        points.add(point_of(tmp_path))
    assert (len(points) == 1) == is_same
