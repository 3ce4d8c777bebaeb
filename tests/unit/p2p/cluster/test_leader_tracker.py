"""Tracking the current leader, and aborting requests when it changes."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from p2p.cluster import leader_tracker as leadership
from p2p.cluster.leader_tracker import NOBODY, AskerGone, Deposed, KnownLeader, LeaderTracker
from p2p.system.ids import NodeId, Term


def leader_at(term: int, node: str | None, address: str | None = "there:1") -> KnownLeader:
    return KnownLeader(Term(term), NodeId(node) if node is not None else None, address if node is not None else None)


NEWS = [
    pytest.param(NOBODY, leader_at(1, "a"), leader_at(1, "a"), id="the first"),
    pytest.param(leader_at(1, "a"), leader_at(2, "b"), leader_at(2, "b"), id="a later term"),
    pytest.param(leader_at(2, "b"), leader_at(1, "a"), None, id="an earlier term"),
    pytest.param(leader_at(2, None), leader_at(1, "a"), None, id="an earlier term, without a leader"),
    pytest.param(leader_at(2, "b"), leader_at(2, None), None, id="none does not beat a name"),
    pytest.param(leader_at(2, None), leader_at(2, "b"), leader_at(2, "b"), id="a name beats none"),
    pytest.param(leader_at(2, "b"), leader_at(3, None), leader_at(3, None), id="a later term without a leader"),
    pytest.param(leader_at(2, "b"), leader_at(2, "b"), None, id="the same again"),
    pytest.param(
        leader_at(2, "b", None), leader_at(2, "b", "x:1"), leader_at(2, "b", "x:1"), id="its address becomes known"
    ),
    pytest.param(
        leader_at(2, "b", "x:1"), leader_at(2, "b", "y:1"), leader_at(2, "b", "y:1"), id="its address changes"
    ),
    pytest.param(leader_at(2, "b", "x:1"), leader_at(2, "b", None), None, id="no address does not beat one"),
    pytest.param(
        leader_at(2, "b", "x:1"), leader_at(3, "b", None), leader_at(3, "b", None), id="of a later term it does"
    ),
]


@pytest.mark.parametrize(("known", "news", "then"), NEWS)
async def test_learn_accepts_only_newer_information(
    known: KnownLeader, news: KnownLeader, then: KnownLeader | None
) -> None:
    tracker = LeaderTracker()
    tracker.leader = known
    assert tracker.learn(news) is (then is not None)
    assert tracker.leader == (then or known)


@pytest.mark.parametrize(
    ("known", "term", "then"),
    [
        pytest.param(leader_at(2, "b"), 2, leader_at(2, None), id="its leader is lost"),
        pytest.param(leader_at(2, "b"), 3, leader_at(3, None), id="by a later term"),
        pytest.param(leader_at(3, "b"), 2, None, id="gossip knew of a later one"),
        pytest.param(leader_at(2, None), 2, None, id="no current leader"),
        pytest.param(NOBODY, 0, None, id="no leader yet"),
    ],
)
async def test_lost_clears_the_leader_unless_a_later_term_is_known(
    known: KnownLeader, term: int, then: KnownLeader | None
) -> None:
    tracker = LeaderTracker()
    tracker.leader = known
    assert tracker.lost(Term(term)) is (then is not None)
    assert tracker.leader == (then or known)


async def test_waiters_wake_on_any_change_and_on_wake_waiting() -> None:
    tracker = LeaderTracker()
    for change in (lambda: tracker.learn(leader_at(1, "a")), lambda: tracker.lost(Term(1)), tracker.wake_waiting):
        waiting = [asyncio.create_task(tracker.change(60.0)) for _ in range(3)]
        await asyncio.sleep(0)
        change()
        assert await asyncio.gather(*waiting) == [True] * 3
    assert not await tracker.change(0.0)


class Request:
    """A request to the leader."""

    def __init__(self) -> None:
        self.answer: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.given_up = False

    async def ask(self) -> str:
        try:
            return await asyncio.shield(self.answer)
        except asyncio.CancelledError:
            self.given_up = True
            raise


async def asked(tracker: LeaderTracker, request: Request, **how: Any) -> asyncio.Task[str]:
    task = asyncio.create_task(tracker.unless_deposed(request.ask(), **how))
    for _ in range(3):
        await asyncio.sleep(0)
    return task


async def test_request_survives_changes_that_bring_no_new_leader() -> None:
    tracker = LeaderTracker()
    tracker.learn(leader_at(1, "a"))
    request = Request()
    task = await asked(tracker, request)
    tracker.lost(Term(1))  # no other leader yet
    tracker.learn(leader_at(1, "a"))  # the same leader again
    tracker.learn(leader_at(1, "a", "there:2"))
    await asyncio.sleep(0)
    request.answer.set_result("yes")
    assert await task == "yes"


@pytest.mark.parametrize("next_", [leader_at(2, "b"), leader_at(2, "a")], ids=["another", "the same in another term"])
async def test_request_is_aborted_when_a_new_leader_is_known(next_: KnownLeader) -> None:
    tracker = LeaderTracker()
    tracker.learn(leader_at(1, "a"))
    request = Request()
    task = await asked(tracker, request)
    tracker.learn(next_)
    with pytest.raises(Deposed, match="a does not lead"):
        await task
    assert request.given_up


async def test_deposed_leader_gets_a_grace_period_to_respond() -> None:
    tracker = LeaderTracker()
    tracker.learn(leader_at(1, "a"))
    request = Request()
    task = await asked(tracker, request, last_word=60.0)
    tracker.learn(leader_at(2, "b"))
    await asyncio.sleep(0)
    request.answer.set_result("not done")
    assert await task == "not done"
    silent = await asked(tracker, Request(), last_word=0.01)
    tracker.learn(leader_at(3, "c"))
    with pytest.raises(Deposed):
        await silent


async def test_request_is_aborted_when_its_caller_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leadership, "LISTEN_SECONDS", 0.001)
    tracker = LeaderTracker()
    tracker.learn(leader_at(1, "a"))
    request = Request()
    task = await asked(tracker, request, gone=lambda: True)
    with pytest.raises(AskerGone):
        await task
    assert request.given_up


async def test_request_error_is_propagated() -> None:
    tracker = LeaderTracker()
    request = Request()
    task = await asked(tracker, request)
    request.answer.set_exception(OSError("gone"))
    with pytest.raises(OSError, match="gone"):
        await task


async def test_cancelled_caller_leaks_no_tasks() -> None:
    tracker = LeaderTracker()
    request = Request()
    task = await asked(tracker, request)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert request.given_up
    assert len(asyncio.all_tasks()) == 1


async def test_changes_counts_new_leaders_but_not_leaderless_periods() -> None:
    leadership = LeaderTracker()
    first, again = KnownLeader(Term(1), NodeId("a"), "a:1"), KnownLeader(Term(3), NodeId("a"), "a:1")
    assert leadership.changes == 0
    leadership.learn(first._replace(address=None))
    leadership.learn(first)  # learning the address is not a change
    leadership.lost(Term(2))
    assert leadership.changes == 1
    leadership.learn(again)  # re-election in a new term is a change
    leadership.learn(KnownLeader(Term(4), NodeId("b"), "b:1"))
    leadership.wake_waiting()
    assert leadership.changes == 3
