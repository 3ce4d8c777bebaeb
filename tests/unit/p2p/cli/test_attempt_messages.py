"""What commands print about jobs that fail, are retried or may be hung."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from coordination.jobs import outcome
from p2p.cli import follow
from p2p.cli.jobs import queue

TRACEBACK = "exit code 1: Traceback (most recent call last):\n  File x\nRuntimeError: boom"
XID = "GPU a failed: Xid 79"


@pytest.mark.parametrize(
    ("cause", "error", "state", "said"),
    [
        ("exit", "killed by signal 9 (SIGKILL)", "running", "its process failed: killed by signal 9 (SIGKILL)"),
        ("exit", TRACEBACK, "claimed", "its process failed: exit code 1: RuntimeError: boom"),
        ("gpu_failed", f"{XID}: {TRACEBACK}", "running", f"its GPU failed: {XID}: exit code 1: RuntimeError: boom"),
        ("exit", "the error of attempt 2", "failed", "its process failed"),
    ],
)
def test_follower_names_the_error_of_the_previous_attempt(cause: str, error: str, state: str, said: str) -> None:
    history = [{"attempt": 1, "reason": f"retry: {cause}"}]
    record: Any = {"state": state, "attempt": 2, "error": error, "history": history}
    assert follow._reason(record, 1) == said


def test_result_of_a_retried_job_has_its_whole_duration() -> None:
    record: Any = {"id": "a", "state": "completed", "worker": "box", "attempt": 5}
    record |= {"created_at": 1_000, "started_at": 1_181, "finished_at": 1_240}
    assert outcome.sentence(record) == "a completed on box after 59 s in attempt 5, 4 min after it was submitted"
    assert outcome.sentence(record | {"attempt": 1}) == "a completed on box after 59 s"


def test_stuck_points_to_jobs_that_may_be_hung() -> None:
    running = [{"id": "a", "warnings": ["it may be hung: no progress"]}, {"id": "b", "warnings": []}]
    client = SimpleNamespace(get=lambda path: {"jobs": [] if "stuck" in path else running})
    call: Any = SimpleNamespace(client=lambda: client, as_json=False)
    data, shown, *_ = queue.stuck(call)
    assert data == {"jobs": []}
    assert shown == ["no job is stuck", "1 job may be hung (a); for the evidence: p2pctl why a"]
