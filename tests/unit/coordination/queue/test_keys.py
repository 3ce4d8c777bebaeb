"""What the queue remembers of requests that may come twice, and for how long."""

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


def test_a_request_that_was_refused_is_refused_again_however_things_have_changed(queue: Queue) -> None:
    refused = queue.apply(c.Retry(queue.now, "a", "k", "ask"))
    queue.cancel("a")
    late = queue.apply(c.Retry(queue.now, "a", "k", "ask"))
    assert isinstance(refused, Refused)
    assert (late.status, late.detail, late.field) == (refused.status, refused.detail, refused.field)
    assert queue.states("a") == ["cancelled"]


def test_another_request_with_the_same_key_is_looked_at_anew(queue: Queue) -> None:
    assert isinstance(queue.apply(c.Retry(queue.now, "a", "k", "ask")), Refused)
    queue.cancel("a")
    assert queue.apply(c.Retry(queue.now, "a", "k", "ask again")) == ["a"]


def test_who_asked_with_a_key_before_it_was_refused_is_refused_too(queue: Queue) -> None:
    def retry(name: str, asked_ms: int) -> object:
        return queue.apply(c.Retry(queue.now, "a", "k", name, asked_ms))

    refused = retry("second", 2_000)
    assert isinstance(refused, Refused)
    queue.cancel("a")
    late = retry("first", 1_000)
    assert isinstance(late, Refused)
    assert (late.status, late.detail, late.field) == (refused.status, refused.detail, refused.field)
    assert retry("third", 2_001) == ["a"]
    assert retry("fourth", 2_002) == ["a"], "it is done, and known by its key"
    assert queue.states("a") == ["pending"]


def test_a_key_that_somebody_uses_for_another_request_takes_back_nothing(queue: Queue) -> None:
    one, other = new_job("b"), new_job("c")
    made = queue.apply(c.Submit(queue.now, (one,), "k", "one", "first", asked_ms=1_000))
    assert queue.apply(c.Submit(queue.now, (other,), "k", "other", "second", asked_ms=2_000)).status == 422
    again = queue.apply(c.Submit(queue.now, (one,), "k", "one", "first again", asked_ms=1_000))
    assert again["ids"] == made["ids"]


def test_a_submit_that_was_refused_makes_no_job_later(queue: Queue) -> None:
    job = new_job("b", depends_on=("later",))
    assert isinstance(queue.apply(c.Submit(queue.now, (job,), "k", "d", "ask")), Refused)
    queue.submit(new_job("later"))
    assert isinstance(queue.apply(c.Submit(queue.now, (job,), "k", "d", "ask")), Refused)
    assert not queue.has("b")


def test_entries_without_a_name_do_what_they_always_did(queue: Queue) -> None:
    """So that voters of an earlier build hold the same rows."""
    assert isinstance(queue.retry("a", key="k"), Refused)
    assert keys(queue) == set()
    queue.cancel("a")
    assert queue.retry("a", key="k") == ["a"]


def test_a_callers_key_is_known_for_a_day_and_one_that_was_made_for_an_hour(queue: Queue) -> None:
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
