"""Which waits of a job's other threads keep a hang from being certain."""

from __future__ import annotations

import pytest

from p2p.runner.linux.processes import Stat
from p2p.worker.hangs.activity import ProcessActivity
from p2p.worker.hangs.probes import HangProbe, ProbedProcess
from p2p.worker.hangs.samples import Counters, JobSample, Thread
from p2p.worker.hangs.verdict import judge
from p2p.worker.inspection.python_stack import PythonStack, StackFrame
from p2p.worker.inspection.waits import ThreadWait

PID, THREAD = 7, 8
MAIN = StackFrame("/p/train.py", "main", 9)
BARRIER = StackFrame("/torch/distributed/distributed_c10d.py", "barrier", 1)
BACKWARD = StackFrame("/torch/autograd/graph.py", "_engine_run_backward", 1)
FORWARD = StackFrame("/torch/nn/parallel/distributed.py", "forward", 1)
QUEUE = StackFrame("/lib/python3.11/queue.py", "get", 1)
TIMER = "one of its threads waits for a timer"


def sample(at: float) -> JobSample:
    """Both threads work for 100 seconds, and never run again."""
    seconds = min(at, 100)
    thread = Thread(PID, "S", 0.0, Counters(0.1 * seconds, 0, 50 * seconds))
    return JobSample(at, {PID: Stat(PID, "S", 1, PID, PID, 0.2 * seconds, 0, 10.0)}, {PID: thread, THREAD: thread}, ())


@pytest.mark.parametrize(
    ("frames", "doubt"),
    [((BARRIER,), ""), ((BACKWARD,), ""), ((), TIMER), ((QUEUE, FORWARD), TIMER)],
    ids=["barrier", "backward", "own code", "queue in the model"],
)
def test_timeout_of_a_thread_is_a_doubt_unless_a_collective_waits(frames: tuple[StackFrame, ...], doubt: str) -> None:
    activity = ProcessActivity([sample(50), sample(100)], [sample(110), sample(160)])
    process = ProbedProcess("python", stacks=(PythonStack((*frames, MAIN)),))
    probe = HangProbe("", {PID: process}, {PID: ThreadWait("lock"), THREAD: ThreadWait("lock", has_timeout=True)})
    assert judge(activity, probe, 100, is_gang=True).doubt == doubt
