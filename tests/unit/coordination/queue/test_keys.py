"""What the queue records about requests that may be repeated, and for how long."""

from __future__ import annotations

import pytest

from coordination.errors import Refused
from coordination.queue import commands as c
from coordination.queue.keys import AGE_MS, new_key
from coordination.queue.pruning import KEY_AGE_MS
from tests.unit.coordination.drive import Queue, connection, new_job

MINUTE = 60_000


@pytest.fixture
def queue() -> Queue:
    queue = Queue()
    queue.submit(new_job("a"))
    return queue


def keys(queue: Queue) -> set[str]:
    return {str(key) for (key,) in connection(queue.state).execute("SELECT key FROM keys")}


def prune(queue: Queue) -> None:
    queue.apply(c.Prune(queue.now, ("failed",), 0, -1, 10, queue.now - AGE_MS))


def test_rejected_request_stays_rejected_after_the_state_changes(queue: Queue) -> None:
    refused = queue.apply(c.Retry(queue.now, "a", "k", "ask"))
    queue.cancel("a")
    late = queue.apply(c.Retry(queue.now, "a", "k", "ask"))
    assert isinstance(refused, Refused)
    assert (late.status, late.detail, late.field) == (refused.status, refused.detail, refused.field)
    assert queue.states("a") == ["cancelled"]


def test_new_request_with_the_same_key_is_evaluated_again(queue: Queue) -> None:
    assert isinstance(queue.apply(c.Retry(queue.now, "a", "k", "ask")), Refused)
    queue.cancel("a")
    assert queue.apply(c.Retry(queue.now, "a", "k", "ask again")) == ["a"]


def test_request_sent_before_a_rejection_of_its_key_is_rejected_too(queue: Queue) -> None:
    def retry(name: str, asked_ms: int) -> object:
        return queue.apply(c.Retry(queue.now, "a", "k", name, asked_ms))

    refused = retry("second", 2_000)
    assert isinstance(refused, Refused)
    queue.cancel("a")
    late = retry("first", 1_000)
    assert isinstance(late, Refused)
    assert (late.status, late.detail, late.field) == (refused.status, refused.detail, refused.field)
    assert retry("third", 2_001) == ["a"]
    assert retry("fourth", 2_002) == ["a"], "the stored result of the key is returned"
    assert queue.states("a") == ["pending"]


def test_key_reuse_by_another_request_does_not_invalidate_the_first(queue: Queue) -> None:
    job, other = new_job("b"), new_job("c")
    made = queue.apply(c.Submit(queue.now, (job,), "k", "one", "first", asked_ms=1_000))
    assert queue.apply(c.Submit(queue.now, (other,), "k", "other", "second", asked_ms=2_000)).status == 422
    again = queue.apply(c.Submit(queue.now, (job,), "k", "one", "first again", asked_ms=1_000))
    assert again["ids"] == made["ids"]


def test_rejected_submit_creates_no_job_later(queue: Queue) -> None:
    job = new_job("b", depends_on=("later",))
    assert isinstance(queue.apply(c.Submit(queue.now, (job,), "k", "d", "ask")), Refused)
    queue.submit(new_job("later"))
    assert isinstance(queue.apply(c.Submit(queue.now, (job,), "k", "d", "ask")), Refused)
    assert not queue.has("b")


def test_rejection_of_an_entry_without_a_request_id_is_not_recorded(queue: Queue) -> None:
    """A stored entry must give the rows that it has always given."""
    assert isinstance(queue.retry("a", key="k"), Refused)
    assert keys(queue) == set()
    queue.cancel("a")
    assert queue.retry("a", key="k") == ["a"]


def test_callers_key_is_kept_for_a_day_and_a_generated_key_for_an_hour(queue: Queue) -> None:
    made, given = new_key(), "p2p-nightly"
    queue.submit(new_job("b"), key=made)
    queue.submit(new_job("c"), key=given)
    queue.apply(c.Retry(queue.now, "a", "k", "ask"))
    assert len(keys(queue)) == 3
    queue.now += AGE_MS - MINUTE
    prune(queue)
    assert len(keys(queue)) == 3
    queue.now += 2 * MINUTE
    prune(queue)
    assert keys(queue) == {given}
    queue.now += KEY_AGE_MS
    prune(queue)
    assert keys(queue) == set()
