"""What commands print about jobs that fail, are retried or may be hung."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any

import pytest

from coordination import job_warnings
from coordination.jobs import outcome
from p2p.cli import follow
from p2p.cli.jobs import queue
from p2p.cli.output import jobs as show_jobs
from p2p.client.futures import JobFailed

TRACEBACK = "exit code 1: Traceback (most recent call last):\n  File x\nRuntimeError: boom"
LISTED = job_warnings.LISTED_EXIT_CODE("exit code 1 is one of no_retry_exit_codes")
XID = "GPU a failed: Xid 79"


def record_after(*reasons: str, state: str, error: str = "", **more: Any) -> Any:
    """The record of a job whose attempts have ended for these reasons, each on a node of its own."""
    history = []
    for attempt, reason in enumerate(reasons, 1):
        history.append({"attempt": attempt, "state": "running", "worker": f"n{attempt}", "reason": None})
        history.append({"attempt": attempt, "state": "waiting", "worker": None, "reason": reason})
    is_queued = state in ("waiting", "pending")
    record = {"id": "a", "state": state, "attempt": len(reasons) + (not is_queued), "history": history}
    return record | {"failure": error, "reason": reasons[-1] if is_queued else None} | more


def notices(*records: Any) -> list[str]:
    said: list[str] = []
    notice = follow.WaitNotice(said.append)
    for record in (record_after(state="running"), *records):
        notice.update(record)
    return said


@pytest.mark.parametrize(
    ("reason", "error", "state", "said"),
    [
        ("retry: exit", TRACEBACK, "claimed", "failed on n1: exit code 1: RuntimeError: boom"),
        ("retry: exit", "the error of attempt 2", "failed", "failed on n1"),
        (
            "retry: gpu_failed",
            f"{XID}: {TRACEBACK}",
            "running",
            f"failed on n1: {XID}: exit code 1: RuntimeError: boom",
        ),
        (
            "retry: cuda_oom",
            TRACEBACK,
            "running",
            "ended on n1: it ran out of GPU memory: exit code 1: RuntimeError: boom",
        ),
        ("retry: setup_failed: something that it needs is not there", "x", "running", "ended on n1: its setup failed"),
        ("retry: lease_lapsed", "its lease lapsed", "running", "ended on n1: its node was silent for too long"),
        ("released: preempted", "", "running", "ended on n1: it was preempted by more urgent work"),
        ("released: by ann", "", "running", "ended on n1: it was put back in the queue: by ann"),
    ],
)
def test_follower_names_the_error_of_the_previous_attempt(reason: str, error: str, state: str, said: str) -> None:
    assert notices(record_after(reason, state=state, error=error)) == [f"attempt 1 {said}; trying again"]


def test_follower_names_a_repeated_cause_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", -1.0)
    monkeypatch.setattr(time, "time", lambda: 100.0)
    records = [
        record_after(*["retry: exit"] * n, state=state, error=f"rank {n} on n{n}: {TRACEBACK}", not_before=100 + 10 * n)
        for n in (1, 2)
        for state in ("waiting", "waiting", "claimed", "running")
    ]
    assert notices(*records) == [
        "attempt 1 failed: rank 1 on n1: exit code 1: RuntimeError: boom; trying again in 10 s",
        "attempt 2 failed in the same way; trying again in 20 s",
    ]


def test_follower_says_that_saved_work_is_kept() -> None:
    (said,) = notices(record_after("retry: lease_lapsed", state="running", uncounted_attempts=[1]))
    assert said.endswith("trying again (its saved work is kept, and no attempt is used up)")


def test_follower_is_silent_about_attempts_before_it_started() -> None:
    said: list[str] = []
    follow.WaitNotice(said.append).update(record_after("retry: exit", state="running", error=TRACEBACK))
    assert said == []


KILLED = "killed by SIGKILL (the OOM killer killed it: no memory)"
SETUP = "its setup failed with exit code 1: cp a b"


@pytest.mark.parametrize(
    ("error", "code", "why"),
    [
        (f"{KILLED}: step 41\n{KILLED}", -9, KILLED),
        ("worker n3 stopped renewing its lease", None, "its node n3 stopped responding"),
        ("timeout after 2 s", -15, "timeout after 2 s"),
        ("exit code 1: x\n[rank0]: ValueError: y", 1, "exit code 1: ValueError: y"),
        (f"its gang lost n2, and then: {TRACEBACK}", 1, "its gang lost n2, and then: exit code 1: RuntimeError: boom"),
        (f"{SETUP} (the full output is in stderr)\none\ncp: no a", None, f"{SETUP}: cp: no a"),
        (f"cp: no a ({SETUP}; the full output is in stderr)\none\ncp: no a", None, f"cp: no a ({SETUP})"),
    ],
)
def test_cause_is_named_once(error: str, code: int | None, why: str) -> None:
    record: Any = {"state": "failed", "failure": error, "exit_code": code}
    assert outcome.why(record) == why


@pytest.mark.parametrize(
    ("error", "line"),
    [
        (TRACEBACK, "RuntimeError: boom"),
        (f"no numpy ({SETUP}; the full output is in stderr)\nhint: x", f"no numpy ({SETUP}): hint: x"),
        ("cannot run 'pyton': no such program in PATH='/a:/b'", "cannot run 'pyton': no such program in PATH"),
    ],
)
def test_tables_show_the_cause_alone(error: str, line: str) -> None:
    record: Any = {"state": "failed", "failure": error, "not_retried": [LISTED]}
    assert show_jobs.short_why(record) == line


def test_last_line_does_not_repeat_what_the_installer_has_printed() -> None:
    cause = "requirements.txt, line 1 (numpy==99.1): no version fits. No solution found: Because there is no 99.1"
    error = f"{cause} ({SETUP}; the full output is in stderr)"
    record: Any = {"id": "a", "state": "failed", "reason": "setup_failed", "failure": error}
    assert outcome.sentence(record) == "a failed: requirements.txt, line 1 (numpy==99.1): no version fits"
    assert cause in outcome.why(record)


def test_python_client_uses_the_same_words() -> None:
    record: Any = {"id": "a", "state": "failed", "failure": TRACEBACK, "not_retried": [LISTED]}
    record["warning_details"] = [job_warnings.METRICS("none")]
    ending = "(not tried again: this exit code is final); its metrics: none"
    assert str(JobFailed(record)) == f"job a failed: {TRACEBACK} {ending}"


def test_job_cancelled_without_a_reason_says_by_hand() -> None:
    record: Any = {"id": "a", "state": "cancelled", "reason": "operator"}
    assert outcome.sentence(record) == "a cancelled by a user"


def test_array_whose_members_all_failed_says_so() -> None:
    record: Any = {"id": "a", "state": "failed", "count": 4, "counts": {"failed": 4}}
    assert outcome.sentence(record) == "a failed: all 4 runs failed"


def test_result_of_a_retried_job_has_its_whole_duration() -> None:
    record: Any = {"id": "a", "state": "completed", "worker": "box", "attempt": 5}
    record |= {"created_at": 1_000, "started_at": 1_181, "finished_at": 1_240}
    assert outcome.sentence(record) == "a completed on box after 59 s in attempt 5, 4 min after it was submitted"
    assert outcome.sentence(record | {"attempt": 1}) == "a completed on box after 59 s"


def test_stuck_points_to_jobs_that_may_be_hung() -> None:
    running = [{"id": "a", "warning_details": [job_warnings.MAY_HANG("no progress")]}, {"id": "b"}]
    client = SimpleNamespace(get=lambda path: {"jobs": [] if "stuck" in path else running})
    call: Any = SimpleNamespace(client=lambda: client, as_json=False)
    data, shown, *_ = queue.stuck(call)
    assert data == {"jobs": []}
    assert shown == ["no job is stuck", "1 job may be hung (a); for the evidence: p2pctl why a"]


def test_warning_that_was_printed_is_only_recalled_at_the_end() -> None:
    said: list[str] = []
    early = job_warnings.NOT_RESUMED("attempt 2 did not resume: it wrote 'a'. Long advice", attempt=2)
    late = job_warnings.METRICS("none. Advice")
    notice = follow.WarningNotice(said.append)
    notice.update(record_after(state="running", warning_details=[early]))
    ended = record_after(state="completed", warning_details=[early, late])
    assert said == outcome.warning_lines(ended)[:1]
    assert notice.final_lines(ended) == [
        "warning: a: attempt 2 did not resume (see above)",
        f"warning: a: {late['message']}",
    ]
