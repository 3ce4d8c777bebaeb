"""Direct and indirect probes, suspicion, refutation and local health (Lifeguard)."""

from __future__ import annotations

from itertools import pairwise

import pytest

from p2p.cluster.membership.core import GOSSIP
from p2p.cluster.membership.events import Changed, LoopLag, SetMeta, Tick, Updated
from p2p.cluster.membership.member import State
from p2p.cluster.membership.message import Ack, Nack, News, Ping, Probe
from p2p.system.ids import NodeId
from tests.unit.p2p.cluster.membership.driving import Driven, only, record, sends, the_reply

PEERS = [record(f"n{i}") for i in range(6)]


def test_one_member_is_probed_each_second_in_rounds() -> None:
    driven = Driven(*PEERS)
    probed, times = [], []
    for _ in range(18):
        ping = driven.sends_until(Ping)
        probed.append(str(ping.to_node))
        times.append(driven.now)
        driven.answer(ping)
    assert all(later - sooner == pytest.approx(1.0) for sooner, later in pairwise(times))
    assert all(set(probed[at : at + 11]) == {peer.node for peer in PEERS} for at in range(8)), "within two rounds"


def test_probe_timeout_triggers_three_indirect_probes_and_one_ack_suffices() -> None:
    driven = Driven(*PEERS)
    ping = driven.sends_until(Ping)
    began = driven.now
    helpers = [s for s in sends(driven.until(lambda out: bool(sends(out)))) if isinstance(s.message.body, Probe)]
    assert driven.now == pytest.approx(began + 0.5)
    assert len({s.to_node for s in helpers}) == 3 and ping.to_node not in {s.to_node for s in helpers}
    assert {s.message.body for s in helpers} == {Probe(ping.to_node or NodeId(""), 500)}
    driven.answer(helpers[0], Ack())
    driven.advance(1.0)
    assert driven.state_of(str(ping.to_node)) is State.ALIVE


def test_probe_outcomes_are_counted() -> None:
    driven = Driven(*PEERS)
    ping = driven.sends_until(Ping)
    trips, before = driven.core.round_trips.look(), dict(driven.core.stats)
    driven.advance(0.02)
    driven.answer(ping)
    answered = driven.core.round_trips.look()
    assert answered.cumulative[-1] == trips.cumulative[-1] + 1
    assert answered.sum_seconds == pytest.approx(trips.sum_seconds + 0.02)
    driven.sends_until(Ping)  # this ping gets no response
    driven.advance(1.01)
    after = driven.core.stats
    grown = {name: after[name] - before.get(name, 0) for name in ("probes", "probe_failures", "suspicions", "deaths")}
    assert grown == {"probes": 2, "probe_failures": 1, "suspicions": 1, "deaths": 0}
    assert driven.core.round_trips.look() == answered, "a failed probe has no round-trip time"


def test_refused_connection_triggers_indirect_probes_immediately() -> None:
    driven = Driven(*PEERS)
    ping = driven.sends_until(Ping)
    assert len([s for s in sends(driven.fail(ping)) if isinstance(s.message.body, Probe)]) == 3


def test_unresponsive_member_is_suspected_and_the_suspicion_is_gossiped() -> None:
    driven = Driven(*PEERS)
    suspect = driven.sends_until(Ping).to_node
    effects = driven.advance(1.01)
    (changed,) = only(effects, Changed)
    assert (changed.member.node, changed.member.state, changed.member.by) == (suspect, State.SUSPECT, "me")
    told = [s for s in sends(effects) if isinstance(s.message.body, News)]
    assert len(told) == 3 and all(suspect in {u.node for u in s.message.updates} for s in told)


def test_late_direct_ack_still_counts() -> None:
    driven = Driven(*PEERS)
    ping = driven.sends_until(Ping)
    driven.advance(0.9)
    driven.answer(ping)
    driven.advance(0.2)
    assert driven.state_of(str(ping.to_node)) is State.ALIVE


def test_ack_from_another_node_at_the_same_address_is_ignored() -> None:
    driven = Driven(*PEERS)
    ping = driven.sends_until(Ping)
    other = next(peer for peer in PEERS if peer.node != ping.to_node)
    driven.answer(ping, Ack(), by=other)
    driven.advance(1.1)
    assert driven.state_of(str(ping.to_node)) is State.SUSPECT


def test_a_ping_meant_for_the_former_owner_of_this_address_gets_nack() -> None:
    driven = Driven(*PEERS)
    assert the_reply(driven.ask(PEERS[0], Ping(), to="somebody")).body == Nack()
    assert the_reply(driven.ask(PEERS[0], Ping())).body == Ack()


def test_suspect_that_does_not_refute_is_declared_dead_and_stays_dead() -> None:
    driven = Driven(*PEERS, health_silent=9)
    driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId("n1")), by=PEERS[1])
    began = driven.now
    assert began + 24 > driven.now
    driven.until(lambda out: any(c.member.node == "n0" for c in only(out, Changed) if c.member.state is State.DEAD))
    assert driven.now - began == pytest.approx(24.0, abs=1.5), "6 x the 4 s minimum for under ten members"
    assert driven.state_of("n0") is State.DEAD
    driven.hear(PEERS[0], by=PEERS[1])
    assert driven.state_of("n0") is State.DEAD, "a stale record must not revive a dead member"


def test_confirmations_of_others_shorten_the_suspicion() -> None:
    driven = Driven(*PEERS, health_silent=9)
    for accuser in ("n1", "n2", "n3"):
        driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId(accuser)), by=PEERS[4])
    began = driven.now
    driven.until(lambda out: driven.state_of("n0") is State.DEAD)
    assert driven.now - began == pytest.approx(4.0, abs=0.5)


def test_a_higher_incarnation_ends_the_suspicion() -> None:
    driven = Driven(*PEERS)
    driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId("n1")), by=PEERS[1])
    driven.hear(record("n0", incarnation=1_001), by=PEERS[1])
    driven.quiet(60.0)
    assert driven.state_of("n0") is State.ALIVE


def test_suspicion_of_self_is_refuted_with_the_next_incarnation() -> None:
    driven = Driven(*PEERS)
    before = driven.core.me
    reply = the_reply(driven.hear(before.as_(State.SUSPECT, by=NodeId("n1")), by=PEERS[1]))
    assert driven.core.me.incarnation == before.incarnation + 1
    assert driven.core.me in reply.updates, "the refutation must be in the reply"
    assert driven.core.health.score == 1, "having to refute indicates that this node is slow"
    assert [line.new for line in driven.core.story(driven.core.node)] == ["alive"]


def test_suspicion_with_an_unknown_incarnation_is_refuted() -> None:
    driven = Driven(*PEERS)
    driven.hear(record("me", incarnation=5_000, state=State.SUSPECT, by=NodeId("n1")), by=PEERS[1])
    assert driven.core.me.incarnation == 5_001


def test_messages_to_a_suspect_carry_its_suspicion_first() -> None:
    driven = Driven(*PEERS)
    suspect = PEERS[0].as_(State.SUSPECT, by=NodeId("n1"))
    driven.hear(suspect, by=PEERS[1])
    assert the_reply(driven.ask(PEERS[0], Ping())).updates[0] == suspect
    ping = driven.sends_until(Ping, "n0")
    assert ping.message.updates[0] == suspect


def test_helper_pings_the_target_and_relays_the_ack() -> None:
    driven = Driven(*PEERS)
    (ping,) = [s for s in sends(driven.ask(PEERS[0], Probe(NodeId("n1"), 500))) if isinstance(s.message.body, Ping)]
    assert ping.to_node == "n1"
    assert the_reply(driven.answer(ping, Ack())).body == Ack()


def test_helper_sends_nack_at_four_fifths_of_the_timeout() -> None:
    driven = Driven(*PEERS)
    driven.ask(PEERS[0], Probe(NodeId("n1"), 500))
    began = driven.now
    reply = the_reply(driven.until(lambda out: any(type(e).__name__ == "Reply" for e in out)))
    assert reply.body == Nack() and driven.now == pytest.approx(began + 0.4)


@pytest.mark.parametrize("target", ["me", "stranger"])
def test_helper_replies_immediately_for_itself_and_unknown_targets(target: str) -> None:
    driven = Driven(*PEERS)
    body = the_reply(driven.ask(PEERS[0], Probe(NodeId(target), 500))).body
    assert body == (Ack() if target == "me" else Nack())


def test_concurrent_indirect_probes_are_bounded() -> None:
    driven = Driven(*PEERS)
    replies = [driven.ask(PEERS[0], Probe(NodeId("n1"), 500)) for _ in range(70)]
    assert sum(bool(sends(effects)) for effects in replies) >= 64
    assert the_reply(replies[-1]).body == Nack()


def test_missing_nacks_raise_the_health_score_and_acks_lower_it() -> None:
    driven = Driven(*PEERS)
    driven.sends_until(Ping)
    driven.advance(1.01)
    assert driven.core.health.score == 3, "none of the three helpers sent a nack"
    driven.quiet(60.0)
    assert driven.core.health.score == 0


def test_nacks_do_not_raise_the_health_score() -> None:
    driven = Driven(*PEERS)
    driven.sends_until(Ping)
    for send in sends(driven.until(lambda out: any(isinstance(s.message.body, Probe) for s in sends(out)))):
        driven.answer(send, Nack())
    driven.advance(0.51)
    assert driven.core.health.score == 0


def test_unhealthy_node_suspects_no_member() -> None:
    driven = Driven(*PEERS)
    driven.core.health.add(4)
    driven.advance(30.0)
    assert not [c for c in only(driven.effects, Changed) if c.member.state is State.SUSPECT]
    assert driven.core.stats["held_back"] > 0


def test_unhealthy_node_suspects_a_member_that_helpers_cannot_reach() -> None:
    """Otherwise a hung member would never be detected in a cluster that is always busy."""
    driven = Driven(*PEERS)
    until, silent = driven.now + 60.0, PEERS[0].node
    while driven.now < until and driven.state_of(silent) is State.ALIVE:
        driven.core.health.add(8)
        for send in sends(driven.until(lambda _: True)):
            if isinstance(send.message.body, Probe):
                driven.answer(send, Nack())
            elif send.to_node != silent:
                driven.answer(send)
    assert {driven.state_of(peer.node) for peer in PEERS[1:]} == {State.ALIVE}
    assert driven.state_of(silent) is State.SUSPECT


def test_unhealthy_last_survivor_detects_that_its_peers_are_dead() -> None:
    """Two of three nodes died while the third was slow. Their hosts refuse connections, and no peer is left whose acks
    could lower the survivor's health score."""
    driven = Driven(*PEERS[:2])
    driven.core.health.add(8)
    began = driven.now
    while {driven.state_of(peer.node) for peer in PEERS[:2]} != {State.DEAD}:
        for send in sends(driven.until(lambda _: True)):
            driven.fail(send, refused=True)
        assert driven.now < began + 60.0


def test_member_that_contacts_us_is_not_suspected_for_refused_connections() -> None:
    """An outbound firewall on this node makes every connection look refused."""
    driven = Driven(*PEERS)
    driven.core.health.add(8)
    until, probed = driven.now + 60.0, None
    while driven.now < until:
        for send in sends(driven.until(lambda _: True)):
            probed = send.to_node if isinstance(send.message.body, Ping) else probed
            driven.fail(send, refused=True)
        for peer in PEERS:
            if peer.node != probed:  # a request from the probed member would count as an ack
                driven.ask(peer, Ping())
    assert not [c for c in only(driven.effects, Changed) if c.member.state is State.SUSPECT]


def test_unhealthy_node_delays_declaring_a_death() -> None:
    driven = Driven(*PEERS)
    for accuser in ("n1", "n2", "n3"):
        driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId(accuser)), by=PEERS[4])
    driven.core.health.add(8)
    driven.advance(12.0)
    assert driven.state_of("n0") is State.SUSPECT


def test_permanently_unhealthy_node_eventually_declares_a_death() -> None:
    driven = Driven(*PEERS)
    driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId("n1")), by=PEERS[4])
    driven.core.health.add(8)
    driven.until(lambda _: driven.state_of("n0") is State.DEAD, seconds=100.0)


def test_unhealthy_node_probes_more_slowly() -> None:
    driven = Driven(*PEERS)
    driven.core.health.add(2)  # the successful probe lowers the score by one
    first = driven.sends_until(Ping)
    began = driven.now
    driven.answer(first)
    driven.sends_until(Ping)
    assert driven.now == pytest.approx(began + 2.0)


def test_loop_lag_over_100_ms_raises_the_health_score() -> None:
    driven = Driven(*PEERS)
    driven.step(LoopLag(0.1))
    assert driven.core.health.score == 0
    driven.step(LoopLag(0.11))
    assert driven.core.health.score == 1


def test_paused_node_reads_its_backlog_before_suspecting() -> None:
    driven = Driven(*PEERS)
    ping = driven.sends_until(Ping)
    driven.now += 5.0  # the process was paused
    driven.step(Tick())
    driven.answer(ping)
    driven.advance(2.0)
    assert driven.state_of(str(ping.to_node)) is State.ALIVE and driven.core.stats["late"] == 1
    assert driven.core.health.score > 0


def test_pause_extends_suspicion_deadlines() -> None:
    driven = Driven(*PEERS)
    for accuser in ("n1", "n2", "n3"):
        driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId(accuser)), by=PEERS[4])
    driven.now += 30.0
    driven.step(Tick())
    assert driven.state_of("n0") is State.SUSPECT
    driven.hear(record("n0", incarnation=1_001), by=PEERS[1])
    assert driven.state_of("n0") is State.ALIVE


def test_confirmations_after_a_pause_exclude_the_paused_time() -> None:
    driven = Driven(*PEERS, health_silent=9)
    driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId("n1")), by=PEERS[1])
    driven.now += 10.0
    driven.step(Tick())
    for accuser in ("n2", "n3"):
        driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId(accuser)), by=PEERS[4])
    driven.advance(3.0)
    assert driven.state_of("n0") is State.SUSPECT
    driven.until(lambda _: driven.state_of("n0") is State.DEAD, seconds=3.0)


def test_without_lifeguard_a_paused_node_declares_deaths_on_resuming() -> None:
    """This is the baseline of `bench.gossip`. It also shows that the tests above can fail."""
    driven = Driven(*PEERS, lifeguard=False)
    for accuser in ("n1", "n2", "n3"):
        driven.hear(PEERS[0].as_(State.SUSPECT, by=NodeId(accuser)), by=PEERS[4])
    driven.now += 30.0
    driven.step(Tick())
    assert driven.state_of("n0") is State.DEAD


def test_only_changed_meta_is_announced_with_a_new_incarnation() -> None:
    driven = Driven(*PEERS)
    before = driven.core.me.incarnation
    driven.step(SetMeta({"role": "worker"}))
    assert (driven.core.me.incarnation, driven.core.me.meta) == (before + 1, {"role": "worker"})
    driven.step(SetMeta({"role": "worker"}))
    assert driven.core.me.incarnation == before + 1
    told = driven.until(lambda out: bool(sends(out)))
    assert all(driven.core.me in s.message.updates for s in sends(told))


def test_new_meta_emits_updated_but_not_changed() -> None:
    driven = Driven(*PEERS)
    effects = driven.hear(record("n0", incarnation=1_001, meta={"zone": "a"}))
    assert [u.member.meta for u in only(effects, Updated)] == [{"zone": "a"}] and not only(effects, Changed)


def test_update_is_dropped_when_its_subject_is_the_only_recipient() -> None:
    driven = Driven(record("n0"))
    driven.hear(record("n0", incarnation=1_001))
    told = [send for send in sends(driven.advance(1.0)) if isinstance(send.message.body, News)]
    assert not told and GOSSIP not in driven.core._timers


def test_idle_gossip_sends_nothing_but_probes() -> None:
    driven = Driven(*PEERS)
    driven.quiet(60.0)
    kinds = set()
    for _ in range(200):
        for send in sends(driven.advance(0.1)):
            kinds.add(type(send.message.body).__name__)
            assert send.message.updates == ()
            driven.answer(send)
    assert kinds == {"Ping"} or kinds == {"Ping", "Digest"}
