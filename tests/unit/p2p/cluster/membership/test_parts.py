"""Components of the membership core: suspicion, awareness, broadcasts, probe order, timers and anchors."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.cluster.membership import anchors
from p2p.cluster.membership.broadcast import FEED_ENTRIES, Broadcasts, Feed, retransmit_limit
from p2p.cluster.membership.config import MembershipConfig
from p2p.cluster.membership.probe_order import ProbeOrder
from p2p.cluster.membership.suspicion import Awareness, Suspicion
from p2p.cluster.membership.timers import Timers
from p2p.system.ids import NodeId
from tests.unit.p2p.cluster.membership.driving import record

NODES = [NodeId(f"n{i}") for i in range(40)]


@pytest.mark.parametrize(
    ("members", "confirmed"),
    [(30, (35.5, 16.8, 5.9)), (300, (59.5, 28.2, 9.9)), (1_000, (72.0, 34.1, 12.0))],
)
def test_suspicion_timeouts_match_the_documentation(members: int, confirmed: tuple[float, ...]) -> None:
    suspicion = Suspicion(NODES[0], 0.0, members, MembershipConfig())
    for accuser, seconds in enumerate(confirmed, start=1):
        assert suspicion.deadline == pytest.approx(seconds, abs=0.1)
        suspicion.confirm(NODES[accuser])


def test_only_new_accusers_confirm_a_suspicion_up_to_the_limit() -> None:
    suspicion = Suspicion(NODES[0], 0.0, 30, MembershipConfig())
    assert not suspicion.confirm(NODES[0])
    assert suspicion.confirm(NODES[1]) and not suspicion.confirm(NODES[1])
    assert suspicion.confirm(NODES[2]) and not suspicion.confirm(NODES[3])


@pytest.mark.parametrize(("members", "figures"), [(3, MembershipConfig()), (100, MembershipConfig(lifeguard=False))])
def test_suspicion_uses_the_minimum_timeout_without_possible_confirmers(
    members: int, figures: MembershipConfig
) -> None:
    suspicion = Suspicion(NODES[0], 10.0, members, figures)
    assert suspicion.deadline == pytest.approx(10.0 + 4.0 * (1.0 if members == 3 else 2.0))


def test_awareness_is_bounded_and_scales_timeouts() -> None:
    health = Awareness(highest=8, silent=4)
    health.add(-3)
    assert (health.score, health.scaled(0.5), health.may_accuse) == (0, 0.5, True)
    health.add(4)
    assert (health.scaled(0.5), health.may_accuse) == (2.5, False)
    health.add(100)
    assert health.score == 8


def test_update_is_dropped_after_the_retransmit_limit() -> None:
    queue = Broadcasts()
    queue.put(record("a"))
    sent = 0
    while queue.take(1_000, 6):
        sent += 1
    assert sent == 6 and not queue


@pytest.mark.parametrize(("members", "limit"), [(1, 4), (9, 4), (30, 8), (300, 12), (999, 12), (1_000, 16)])
def test_retransmit_limit_grows_logarithmically(members: int, limit: int) -> None:
    assert retransmit_limit(members, 4) == limit


def test_least_sent_updates_go_first_and_newest_breaks_ties() -> None:
    queue = Broadcasts()
    for name in "abc":
        queue.put(record(name))
    size = record("a").size()
    assert [m.node for m in queue.take(2 * size, 9)] == ["c", "b"]
    queue.put(record("d"))
    assert [m.node for m in queue.take(2 * size, 9)] == ["d", "a"]


def test_newer_update_replaces_the_queued_one() -> None:
    queue = Broadcasts()
    queue.put(record("a"))
    queue.take(1_000, 9)
    queue.put(record("a", incarnation=2_000))
    (only,) = queue.take(1_000, 9)
    assert only.incarnation == 2_000 and len(queue) == 1


def test_update_is_not_sent_to_its_subject() -> None:
    queue = Broadcasts()
    queue.put(record("a"))
    assert queue.take(1_000, 1, exclude=[NodeId("a")]) == [] and len(queue) == 1


def test_uncounted_send_keeps_the_update_queued() -> None:
    queue = Broadcasts()
    queue.put(record("a"))
    for _ in range(5):
        assert queue.take(1_000, 1, uncounted=NodeId("a"))
    assert queue.take(1_000, 1) and not queue


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 400)), max_size=60))
def test_queue_respects_its_budget_and_holds_one_update_per_node(steps: list[tuple[int, int]]) -> None:
    queue = Broadcasts()
    for node, budget in steps:
        queue.put(record(f"n{node}"))
        taken = queue.take(budget, 3)
        assert sum(member.size() for member in taken) <= budget
        assert len({member.node for member in taken}) == len(taken)
        assert len(queue) <= 10
        queue.check_invariants()


def test_feed_sends_each_change_once_per_listener() -> None:
    feed = Feed()
    feed.changed(NODES[0])
    feed.track(NODES[9])
    assert feed.unsent(NODES[9], 10) == []
    for node in (NODES[1], NODES[2], NODES[1]):
        feed.changed(node)
    unsent = feed.unsent(NODES[9], 10)
    assert [node for _, node in unsent] == [NODES[2], NODES[1]], "only the newest change of a node"
    feed.mark_sent(NODES[9], unsent[0][0])
    assert [node for _, node in feed.unsent(NODES[9], 10)] == [NODES[1]]


def test_new_updates_are_repeated_in_the_next_two_replies() -> None:
    feed, listener = Feed(), NODES[9]
    repeated = []
    for new in ((NODES[1], NODES[2]), (), (NODES[3],), (), ()):
        repeated.append(feed.again(listener))
        feed.replied(listener, new)
    assert repeated == [[], [NODES[1], NODES[2]], [NODES[1], NODES[2]], [NODES[3]], [NODES[3]]]
    feed.forget(listener)
    assert feed.again(listener) == []


def test_a_feed_is_bounded() -> None:
    feed = Feed()
    feed.track(NODES[0])
    for n in range(3 * FEED_ENTRIES):
        feed.changed(NodeId(f"x{n}"))
    assert len(feed.unsent(NODES[0], 10**6)) == FEED_ENTRIES == len(feed._newest)


def test_every_member_is_probed_once_per_round() -> None:
    order = ProbeOrder(random.Random(1))
    for node in NODES:
        order.add(node)
    rounds = [[order.next() for _ in NODES] for _ in range(3)]
    assert all(sorted(map(str, turns)) == sorted(NODES) for turns in rounds[1:])
    assert rounds[1] != rounds[2], "each round must be reshuffled"


def test_member_added_during_a_round_is_probed_in_that_round() -> None:
    for seed in range(50):
        order = ProbeOrder(random.Random(seed))
        for node in NODES[:10]:
            order.add(node)
        turns = [order.next() for _ in range(15)]  # into the second round
        order.add(NODES[20])
        assert NODES[20] in [order.next() for _ in range(6)], turns


@given(st.lists(st.tuples(st.sampled_from("adn"), st.integers(0, 12)), max_size=80), st.integers(0, 5))
def test_probe_order_behaves_as_a_set(steps: list[tuple[str, int]], seed: int) -> None:
    order, model = ProbeOrder(random.Random(seed)), set[NodeId]()
    for what, n in steps:
        if what == "a":
            order.add(NODES[n])
            model.add(NODES[n])
        elif what == "d":
            order.discard(NODES[n])
            model.discard(NODES[n])
        else:
            assert order.next() in (model or {None})
        assert set(order) == model and len(order) == len(model)
    picked = order.pick(3, exclude=NODES[:2])
    assert len(set(picked)) == len(picked) == min(3, len(model - set(NODES[:2]))) and not set(picked) & set(NODES[:2])


def test_picks_are_evenly_distributed() -> None:
    order = ProbeOrder(random.Random(3))
    for node in NODES:
        order.add(node)
    counts = Counter(node for _ in range(4_000) for node in order.pick(2))
    assert min(counts.values()) > 140 and max(counts.values()) < 260


@given(st.lists(st.tuples(st.sampled_from("scp"), st.integers(0, 5), st.integers(0, 100)), max_size=200))
def test_timers_fire_in_order_at_their_latest_deadline(steps: list[tuple[str, int, int]]) -> None:
    timers, model = Timers(), dict[int, int]()
    for what, key, at in steps:
        if what == "s":
            timers.set(key, float(at))
            model[key] = at
        elif what == "c":
            timers.cancel(key)
            model.pop(key, None)
        else:
            first = min(model.values(), default=None)
            due = timers.pop_due(float(at))
            assert (due is None) == (first is None or first > at)
            if isinstance(due, int):
                assert model.pop(due) == first
        assert timers.next() == (min(model.values()) if model else None) and len(timers) == len(model)


def test_postponing_moves_every_timer() -> None:
    timers = Timers()
    timers.set("a", 5.0)
    timers.postpone(2.0)
    timers.set("b", 6.0)
    assert (timers.pop_due(6.5), timers.pop_due(6.5), timers.next()) == ("b", None, 7.0)


def test_rescheduling_timers_does_not_grow_the_heap() -> None:
    timers = Timers()
    for n in range(10_000):
        timers.set(n % 3, float(n))
    assert len(timers._heap) < 200


def test_anchors_are_balanced_and_reassigned_minimally() -> None:
    clients = [NodeId(f"c{i}") for i in range(600)]
    before = {client: set(anchors.choose(client, NODES[:10], 3)) for client in clients}
    load = Counter(anchor for chosen in before.values() for anchor in chosen)
    assert set(load) == set(NODES[:10]) and max(load.values()) < 1.4 * min(load.values())
    after = {client: set(anchors.choose(client, NODES[:9], 3)) for client in clients}
    assert all(before[client] - {NODES[9]} <= after[client] for client in clients)
