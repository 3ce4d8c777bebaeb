"""The consequences of a failure: whether and where a job is retried, and what the next attempt receives."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.events import EventType as E
from coordination.jobs.field_types import exit_codes, is_exit_code_of
from coordination.queue import commands as c
from coordination.queue.retry import MAX_AVOIDED
from coordination.queue.state_machine import MAX_ERROR_CHARS
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import Queue, new_job


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Queue]:
    queue = Queue(str(tmp_path / "state.db"))
    yield queue
    queue.state.close()


def record(queue: Queue, id: str) -> dict[str, Any]:
    reader = QueueReader(str(queue.state._path))
    found = reader.job(id)
    reader.close()
    assert found is not None
    return found


def fail(queue: Queue, id: str, *, worker: str = "w1", **changes: Any) -> c.Command | Any:
    """Fail one attempt on `worker` and return its claim."""
    (claimed,) = queue.claim(id, worker=worker)
    assert queue.finish(id, ok=False, attempt=claimed.attempt, worker=worker, **changes) is None
    return claimed


# -- avoiding nodes ----------------------------------------------------------------------------------------------------


def test_retry_avoids_the_last_workers_where_it_failed(queue: Queue) -> None:
    queue.submit(new_job("a", max_attempts=10))
    seen = []
    for worker in ("w3", "w1", "w2", "w3", "w4"):
        fail(queue, "a", worker=worker)
        seen.append(record(queue, "a")["placement_hints"]["avoid"])
    assert seen == [["w3"], ["w1", "w3"], ["w1", "w2", "w3"], ["w1", "w2", "w3"], ["w2", "w3", "w4"]]
    assert MAX_AVOIDED == 3
    assert record(queue, "a")["requires"] == {"cpus": 1.0}, "the original requirements are shown unchanged"


def test_attempt_whose_lease_lapsed_is_retried_elsewhere(queue: Queue) -> None:
    queue.submit(new_job("a"))
    queue.claim("a")
    queue.begin("a")
    queue.apply(c.Expire(queue.now, (c.Lapse("a", 1, "lease_lapsed"),)))
    assert record(queue, "a")["placement_hints"] == {"avoid": ["w1"]}


def test_hinted_job_is_pending_in_a_shape_of_its_own_and_leaves_none_behind(queue: Queue) -> None:
    queue.submit(new_job("a"), new_job("b"))
    fail(queue, "a")
    assert sorted(row[1:] for row in queue.rows("shapes")) == [('{"avoid":["w1"],"cpus":1.0}', 1), ('{"cpus":1.0}', 1)]
    assert sorted(lane.jobs for lane in queue.state.lanes.changed(1).lanes) == [1, 1]
    queue.claim("a")
    queue.finish("a", attempt=2)
    queue.cancel("b")
    queue.prune()
    assert queue.rows("shapes") == queue.rows("shape_counts") == []


def test_shape_is_deleted_when_a_hint_moves_its_last_job(queue: Queue) -> None:
    queue.submit(new_job("a", max_attempts=5))
    for worker in ("w1", "w2"):
        fail(queue, "a", worker=worker)
        assert len(queue.rows("shapes")) == 1


def test_manual_retry_clears_the_placement_hints(queue: Queue) -> None:
    queue.submit(new_job("a", max_attempts=2))
    fail(queue, "a", cause="cuda_oom", gpu_memory_mb=24_000)
    fail(queue, "a", worker="w2")
    assert queue.states("a") == ["failed"]
    assert record(queue, "a")["placement_hints"] == {"avoid": ["w1"], "gpu_memory_above_mb": 24_000}
    queue.retry("a")
    job = record(queue, "a")
    assert (job["state"], job["requires"], job["placement_hints"]) == ("pending", {"cpus": 1.0}, {})
    assert [row[1:] for row in queue.rows("shapes")] == [('{"cpus":1.0}', 1)]
    fail(queue, "a", worker="w9")
    assert record(queue, "a")["placement_hints"] == {"avoid": ["w9"]}, "failures before the retry are forgotten"


def test_retry_gets_no_hints_beyond_the_shape_limit(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coordination.queue.state_machine.MAX_HINTED_SHAPES", 2)
    queue.submit(new_job("a"), new_job("b"), new_job("other", requires='{"gpus":1}'))
    fail(queue, "a")
    assert record(queue, "a")["placement_hints"] == {}


# -- more memory -----------------------------------------------------------------------------------------------------


def test_job_that_ran_out_of_gpu_memory_requests_more_than_it_had(queue: Queue) -> None:
    queue.submit(new_job("a", max_attempts=9))
    fail(queue, "a", cause="cuda_oom", gpu_memory_mb=24_000)
    assert record(queue, "a")["placement_hints"]["gpu_memory_above_mb"] == 24_000
    fail(queue, "a", cause="cuda_oom", gpu_memory_mb=16_000)
    assert record(queue, "a")["placement_hints"]["gpu_memory_above_mb"] == 24_000, "the hint never decreases"
    fail(queue, "a", cause="cuda_oom", gpu_memory_mb=40_000)
    fail(queue, "a", cause="exit", gpu_memory_mb=80_000)
    job = record(queue, "a")
    assert job["placement_hints"]["gpu_memory_above_mb"] == 40_000
    assert job["reason"] == "retry: exit"
    assert [step["reason"] for step in job["history"]][2] == "retry: cuda_oom"


def test_claim_includes_the_placement_hints(queue: Queue) -> None:
    queue.submit(new_job("a"))
    fail(queue, "a", cause="cuda_oom", gpu_memory_mb=24_000)
    (claimed,) = queue.claim("a")
    assert json.loads(claimed.requires) == {"avoid": ["w1"], "cpus": 1.0, "gpu_memory_above_mb": 24_000}


# -- no retry ----------------------------------------------------------------------------------------------------------


def test_no_retry_exit_code_fails_the_job_immediately_with_the_reason(queue: Queue) -> None:
    queue.submit(new_job("a", max_attempts=5, no_retry="2,64-78"))
    fail(queue, "a", exit_code=65, error="bad data")
    job = record(queue, "a")
    assert (job["state"], job["failed_attempts"]) == ("failed", 1)
    assert job["reason"] == "exit: code 65 is not retried"
    assert job["error"] == "bad data (exit code 65 is one of no_retry_exit_codes)"
    assert job["no_retry_exit_codes"] == ["2", "64-78"]
    (event,) = [event for event in queue.events if event.type is E.WORK_FAILED]
    assert "not retried" in event.fields["cause"]


@pytest.mark.parametrize(
    ("exit_code", "cause"), [(1, "exit"), (79, "exit"), (-9, "exit"), (None, "exit"), (65, "timeout")]
)
def test_other_failures_are_retried(queue: Queue, exit_code: int | None, cause: str) -> None:
    queue.submit(new_job("a", max_attempts=5, no_retry="2,64-78"))
    fail(queue, "a", exit_code=exit_code, cause=cause)
    assert queue.states("a") == ["pending"]


def test_truncated_error_keeps_the_reason_for_not_retrying(queue: Queue) -> None:
    queue.submit(new_job("a", no_retry="2"))
    fail(queue, "a", exit_code=2, error="x" * 20_000)
    error = queue.column("a", "error")
    assert error.endswith("(exit code 2 is one of no_retry_exit_codes)")
    assert len(error) <= MAX_ERROR_CHARS


def test_failure_reported_as_not_retryable_fails_the_job(queue: Queue) -> None:
    queue.submit(new_job("a", max_attempts=5))
    fail(queue, "a", retryable=False)
    assert queue.states("a") == ["failed"]


def test_exit_code_ranges_match_exactly_their_codes() -> None:
    codes = exit_codes([78, "64-70", 2])
    assert codes == "2,64-70,78"
    assert [n for n in range(-1, 256) if is_exit_code_of(codes, n)] == [2, *range(64, 71), 78]
    assert not is_exit_code_of("", 0)


# -- checkpoints and preemption --------------------------------------------------------------------------------------


@pytest.mark.parametrize("cause", ["exit", "timeout", "cuda_oom", "preempted", "drained"])
def test_checkpoint_reaches_the_next_attempt(queue: Queue, cause: str) -> None:
    queue.submit(new_job("a"))
    fail(queue, "a", cause=cause, checkpoint=b'{"step":7}')
    assert record(queue, "a")["checkpoint"] == {"step": 7}
    (claimed,) = queue.claim("a")
    assert claimed.checkpoint == b'{"step":7}'


def test_attempt_without_a_checkpoint_keeps_the_previous_one(queue: Queue) -> None:
    queue.submit(new_job("a", max_attempts=9))
    fail(queue, "a", checkpoint=b"1")
    fail(queue, "a")
    assert queue.claim("a")[0].checkpoint == b"1"
    queue.finish("a", ok=False, attempt=3, checkpoint=b"2")
    assert queue.claim("a")[0].checkpoint == b"2"


def test_checkpoint_survives_a_final_failure_and_is_deleted_on_completion(queue: Queue) -> None:
    queue.submit(new_job("a", max_attempts=1))
    fail(queue, "a", checkpoint=b'{"step":7}')
    assert queue.states("a") == ["failed"]
    queue.retry("a")
    assert queue.claim("a")[0].checkpoint == b'{"step":7}', "a manual retry resumes from the checkpoint"
    queue.finish("a", attempt=2)
    assert queue.column("a", "checkpoint") is None


@pytest.mark.parametrize("cause", ["preempted", "drained"])
def test_preempted_job_is_pending_again_and_spends_no_attempt(queue: Queue, cause: str) -> None:
    queue.submit(new_job("a", max_attempts=1, backoff_ms=60_000))
    queue.claim("a")
    queue.begin("a")
    assert queue.finish("a", ok=False, cause=cause, exit_code=-15, checkpoint=b"7") is None
    job = record(queue, "a")
    assert (job["state"], job["failed_attempts"], job["placement_hints"]) == ("pending", 0, {})
    assert job["reason"] == f"released: {cause}"
    assert [row[:3] for row in queue.rows("workers")] == [("w1", 0, 0)], "its worker is not blamed"
    event = queue.events[-1]
    assert (event.type, event.fields["reason"], event.fields["attempt"]) == (E.WORK_RELEASED, cause, 1)


def test_job_that_succeeds_during_preemption_is_completed(queue: Queue) -> None:
    queue.submit(new_job("a"))
    queue.claim("a")
    assert queue.finish("a", ok=True, cause="preempted") is None
    assert queue.states("a") == ["completed"]


def test_late_preemption_report_changes_nothing(queue: Queue) -> None:
    queue.submit(new_job("a"))
    queue.claim("a")
    queue.release("a")
    answer = queue.finish("a", ok=False, cause="preempted", checkpoint=b"7")
    assert answer is not None and answer.status == 409
    assert queue.column("a", "checkpoint") is None


# -- failed GPUs -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("is_ruled", "started_ms", "attempts", "expected"),
    [
        (True, 1, 3, ("pending", "retry: gpu_failed", {})),
        (True, 1, 1, ("failed", "gpu_failed", {})),
        (True, 0, 1, ("pending", "released: gpu_failed", {})),
        (False, 1, 3, ("waiting", "retry: gpu_failed", {"avoid": ["w1"]})),
    ],
    ids=["retried", "last attempt", "never started", "no ruling"],
)
def test_failed_gpu_causes_no_backoff_and_spares_its_node(
    queue: Queue, is_ruled: bool, started_ms: int, attempts: int, expected: Any
) -> None:
    queue.submit(new_job("a", max_attempts=attempts, backoff_ms=10_000))
    queue.claim("a")
    done = c.AttemptDone("a", 1, "w1", False, None, "GPU G1 failed", -9, True, started_ms, "gpu_failed")
    ruling = c.Ruling("a", 1, "w1", is_unspent=True, at_once=True, spares=True)
    queue.apply(c.Finish(queue.now, (done,), rulings=(ruling,) if is_ruled else ()))
    found = record(queue, "a")
    assert (found["state"], found["reason"], found.get("placement_hints", {})) == expected
