"""The order in which voters campaign."""

from __future__ import annotations

import pytest

from p2p.raft.election.rank import WAN, Timers, order, rank
from p2p.system.ids import VoterId

A, B, C, D = (VoterId(name) for name in ("a@9", "b@1", "c@5", "d@3"))

RANKS = {
    "first successor goes first": (B, (B, A), 0),
    "second successor goes second": (A, (B, A), 1),
    "others go after all successors": (D, (B, A), 2),
    "without successors the highest node id goes first": (C, (), 0),
    "without successors the lowest node id goes last": (A, (), 2),
    "a non-voter goes after all voters": (D, (), 3),
}


@pytest.mark.parametrize(("me", "heirs", "turn"), RANKS.values(), ids=RANKS)
def test_rank_is_the_number_of_voters_that_campaign_earlier(me: VoterId, heirs: tuple[VoterId, ...], turn: int) -> None:
    assert rank(me, heirs, (A, B, C)) == turn


def test_order_is_by_priority_then_node_id_and_ignores_the_disk() -> None:
    assert order(1, A) > order(0, D)
    assert order(0, D) > order(0, A)
    assert order(0, VoterId("a@1")) == order(0, VoterId("a@2"))


@pytest.mark.parametrize("timers", [Timers(), WAN], ids=["lan", "wan"])
def test_timers_are_consistent(timers: Timers) -> None:
    """A lease outlasts several heartbeats, a candidate waits longer than a lease, and ranks do not overlap."""
    assert timers.election >= 5 * timers.heartbeat
    assert round(timers.election / timers.resting_heartbeat) >= 3
    assert timers.guard > 0
    assert timers.jitter < timers.rank_delay
    assert timers.disk_stall >= timers.election / 2
    assert timers.round_timeout <= timers.longest_backoff
    assert timers.preempt_steady < timers.preempt_longest
