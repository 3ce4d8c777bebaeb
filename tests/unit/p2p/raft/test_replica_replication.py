"""Replication: what a leader sends, and how it handles the replies."""

from __future__ import annotations

import pytest

from p2p.raft.effects import NO_MARK, Effect, Entry, Fetch, ReadReady, StateDigest
from p2p.raft.journal.progress import BATCH_BYTES, BATCH_ENTRIES, PROBE, REPLICATE, SNAPSHOT
from p2p.raft.messages import Append, AppendReply, BadMessage, decode, encode
from p2p.raft.replica import (
    FOLLOWER,
    LEADER,
    MARKS,
    Applied,
    Fetched,
    Propose,
    Read,
    Received,
    Tick,
    Transfer,
    Unreachable,
)
from p2p.system.ids import Index, Term
from tests.unit.p2p.raft.interaction import Cluster, voter


def appends(cluster: Cluster, sender: str, to: str) -> list[Append]:
    """Returns the appends in flight, excluding heartbeats."""
    return [m for m in cluster.wire.get((sender, to), ()) if isinstance(m, Append) and m.entries]


def long_log(entries: int = 6_000) -> Cluster:
    """Returns three voters with a long log. The leader, n3, has compacted the first 1,000 entries."""
    cluster = Cluster(3)
    cluster.elect("n3")
    while cluster.nodes["n3"].replica.journal.last_index < entries:
        cluster.step("n3", Propose((b"x",) * 500))
        cluster.stabilize()
    cluster.run_to(cluster.now + 0.3)
    cluster.compact("n3", 1_000)
    return cluster


def test_new_leader_keeps_its_probe_position_for_a_silent_follower() -> None:
    """A new leader probes backwards from the end of its log. A probe without a reply gives no reason to move."""
    cluster = long_log()
    cluster.crash("n1")
    cluster.crash("n3")
    cluster.restart("n3")
    cluster.elect("n3")
    p = cluster.nodes["n3"].replica.progress[voter("n1")]
    probed_at = p.next
    cluster.run_to(cluster.now + 3)
    assert (p.state, p.next) == (PROBE, probed_at)
    cluster.step("n3", Unreachable(voter("n1")))
    assert (p.state, p.next) == (PROBE, probed_at)
    offers: list[str] = []
    cluster.emit = lambda line: offers.append(line) if "snapshot" in line else None
    cluster.restart("n1")
    cluster.run_to(cluster.now + 2)
    assert p.state == REPLICATE
    assert offers == []
    assert cluster.log("n1") == cluster.log("n2")


def test_heartbeat_reply_does_not_end_the_search_for_a_match() -> None:
    """Nothing is in flight while a probe's entries are read from disk. A heartbeat at index 0 always succeeds, so it
    reveals nothing about the rest of the log."""
    cluster = long_log()
    cluster.step("n3", Propose((b"y",) * 100))
    cluster.stabilize()  # n1 stores them, but does not know that they are committed
    cluster.crash("n1")
    cluster.step("n3", Propose((b"z",)))
    cluster.stabilize()
    cluster.crash("n3")
    cluster.restart("n3")
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.8)
    cluster.nodes["n3"].chores_wait = True
    cluster.restart("n1")
    cluster.run_to(cluster.now + 0.7)
    leader = cluster.nodes["n3"].replica
    p = leader.progress[voter("n1")]
    assert p.fetching
    assert (p.state, p.match, p.next) == (PROBE, 6_001, 6_102)
    cluster.nodes["n3"].chores_wait = False
    cluster.run_to(cluster.now + 1)
    assert p.state == REPLICATE
    assert p.match == leader.journal.last_index


def test_several_rejections_trigger_only_one_probe() -> None:
    """The first of four batches is lost, which causes three rejections."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    for _ in range(4):
        cluster.step("n3", Propose((b"x",)))
    assert len(appends(cluster, "n3", "n1")) == 4
    cluster.wire["n3", "n1"].popleft()
    cluster.deliver("n3", "n1")
    cluster.sync("n1")
    refusals = [m for m in cluster.wire["n1", "n3"] if isinstance(m, AppendReply) and not m.ok]
    assert len(refusals) == 3
    cluster.deliver("n1", "n3")
    assert len(appends(cluster, "n3", "n1")) == 1
    cluster.stabilize()
    assert cluster.log("n1") == cluster.log("n3")


def test_reply_from_a_regressed_voter_does_not_confirm_a_read() -> None:
    """A voter that lost data may also have forgotten a vote for a later leader."""
    cluster = Cluster(5)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    leader = cluster.nodes["n3"].replica
    cluster.step("n3", Read(7))
    forgetful = AppendReply(Term(1), False, Index(0), Term(0), Index(1), Index(0), leader._round, 0, True)
    cluster.step("n3", Received(voter("n1"), forgetful))
    assert leader.progress[voter("n1")].regressed
    faithful = forgetful._replace(ok=True, match=Index(1), last_index=Index(1))
    assert not reads_answered(cluster.step("n3", Received(voter("n2"), faithful)))
    assert reads_answered(cluster.step("n3", Received(voter("n4"), faithful))) == [7]


def reads_answered(effects: list[Effect]) -> list[int]:
    return [effect.context for effect in effects if isinstance(effect, ReadReady)]


def test_append_with_invalid_entry_terms_is_rejected() -> None:
    """Terms in a log never decrease (Raft §5.3), so such an Append is invalid. It must not crash the replica."""
    for entries in [((2, 0, b""), (1, 0, b"")), ((4, 0, b""),), ((0, 0, b""),)]:
        with pytest.raises(BadMessage, match="term"):
            decode(encode(Append(Term(3), Index(1), Term(1), entries, Index(0), 1, ())))


def test_a_batch_is_bounded_in_bytes() -> None:
    """A heartbeat must not wait behind megabytes."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    cluster.step("n3", Propose((b"x" * (BATCH_BYTES // 2),) * 5))
    sizes = [[len(body) for _, _, body in batch.entries] for batch in appends(cluster, "n3", "n1")]
    assert sizes == [[BATCH_BYTES // 2] * 2, [BATCH_BYTES // 2] * 2, [BATCH_BYTES // 2]]


def test_a_batch_is_bounded_in_entries() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    cluster.step("n3", Propose((b"x",) * (BATCH_ENTRIES * 2 + 1)))
    assert [len(batch.entries) for batch in appends(cluster, "n3", "n1")] == [BATCH_ENTRIES, BATCH_ENTRIES, 1]


def fetching() -> tuple[Cluster, Index]:
    """Returns a cluster whose re-elected leader n3 is fetching entries for n1, and the first fetched index."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    cluster.crash("n1")
    cluster.step("n3", Propose((b"x",) * 3))
    cluster.run_to(cluster.now + 0.3)
    cluster.crash("n3")
    cluster.restart("n3")
    cluster.nodes["n3"].chores_wait = True
    cluster.elect("n3")
    cluster.restart("n1")
    cluster.run_to(cluster.now + 0.8)
    (fetch,) = [chore for chore in cluster.nodes["n3"].chores if isinstance(chore, Fetch)]
    assert (fetch.to, fetch.first) == (voter("n1"), 2)
    return cluster, fetch.first


def entries(first: int, *terms: int) -> tuple[Entry, ...]:
    return tuple(Entry(Index(at), Term(term), b"x") for at, term in enumerate(terms, first))


def test_fetched_entries_are_sent() -> None:
    cluster, first = fetching()
    cluster.step("n3", Fetched(voter("n1"), entries(first, 1, 1, 1)))
    (batch,) = appends(cluster, "n3", "n1")
    assert (batch.prev_index, len(batch.entries)) == (1, 3)
    assert not cluster.nodes["n3"].replica.progress[voter("n1")].fetching


STALE = {
    "nothing was found": (),
    "it begins elsewhere": entries(3, 1, 1),
    "it is of another term than the log is now": entries(2, 1, 1, 9),
    "it goes beyond the log": entries(2, 1, 1, 1, 2, 2),
}


@pytest.mark.parametrize("found", STALE.values(), ids=STALE)
def test_stale_fetch_result_is_not_sent(found: tuple[Entry, ...]) -> None:
    """The fetch was requested in an earlier term. The next heartbeat requests it again."""
    cluster, first = fetching()
    cluster.step("n3", Fetched(voter("n1"), found))
    assert appends(cluster, "n3", "n1") == []
    cluster.now += 0.1
    assert Fetch(voter("n1"), first, BATCH_ENTRIES, BATCH_BYTES) in cluster.step("n3", Tick())


def test_unrequested_fetch_result_is_dropped() -> None:
    cluster, first = fetching()
    assert cluster.step("n3", Fetched(voter("n2"), entries(first, 1))) == []
    assert cluster.step("n3", Fetched(voter("n9"), entries(first, 1))) == []
    assert cluster.step("n2", Fetched(voter("n1"), entries(first, 1))) == []


# -- state divergence --------------------------------------------------------------------------------------------------


def test_follower_with_a_different_state_digest_is_detected() -> None:
    """Nondeterminism or a faulty disk can make states differ although the journals are equal."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    leader = cluster.nodes["n3"].replica
    for index in range(1024, 1024 * (MARKS + 3), 1024):
        cluster.step("n3", Applied(leader.journal.applied_index, StateDigest(index, index + 7)))
    newest = 1024 * (MARKS + 2)
    assert len(leader.marks) == MARKS

    def told(name: str, mark: StateDigest) -> bool | None:
        reply = leader_reply(cluster, name)._replace(mark_index=mark.index, digest=mark.digest)
        cluster.step("n3", Received(voter(name), reply))
        return leader.progress[voter(name)].agrees

    assert told("n1", NO_MARK) is None
    assert told("n1", StateDigest(newest + 1024, 5)) is None  # ahead of the leader
    assert told("n1", StateDigest(1024, 5)) is None  # too old to compare
    assert told("n1", StateDigest(newest, 1 << 32 | 5)) is None  # another digest version
    assert told("n1", StateDigest(newest, newest + 7)) is True
    assert told("n1", StateDigest(newest - 1024, 5)) is False
    assert told("n1", StateDigest(newest, newest + 7)) is False  # a mismatch is permanent
    assert leader.progress[voter("n2")].agrees is None


def test_follower_reports_its_newest_digest() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    cluster.step("n1", Applied(Index(1), StateDigest(1024, 99)))
    cluster.step("n1", Applied(Index(1)))
    reply = leader_reply(cluster, "n1")
    assert (reply.mark_index, reply.digest) == (1024, 99)
    assert decode(encode(reply)) == reply


def leader_reply(cluster: Cluster, name: str) -> AppendReply:
    """Sends a heartbeat, and removes and returns the follower's reply."""
    cluster.run_to(cluster.now + 0.05)
    cluster.now += 0.1
    cluster.tick("n3")
    return leader_answers(cluster, name)


def leader_answers(cluster: Cluster, name: str) -> AppendReply:
    """Delivers the heartbeat in flight, and removes and returns the follower's reply."""
    cluster.deliver("n3", name)
    reply = cluster.wire[name, "n3"].pop()
    assert isinstance(reply, AppendReply)
    return reply


# -- deferred replies --------------------------------------------------------------------------------------------------


def test_leader_is_calm_only_when_no_reply_can_make_progress() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    leader = cluster.nodes["n3"].replica
    assert leader.established
    cluster.run_to(cluster.now + 0.3)
    assert leader.calm
    assert not cluster.nodes["n1"].replica.calm  # not the leader
    cluster.step("n3", Read(7))
    assert not leader.calm
    cluster.stabilize()
    assert leader.calm
    cluster.step("n3", Propose((b"x",)))
    assert not leader.calm
    cluster.stabilize()
    assert leader.calm
    cluster.crash("n1")
    cluster.step("n3", Propose((b"y",)))
    cluster.stabilize()
    assert leader.journal.commit_index == leader.journal.last_index
    assert not leader.calm  # n1 has to catch up


def test_deferred_replies_keep_a_stalled_leader_in_place() -> None:
    """A calm leader reads replies only at its next heartbeat. If that is late, the queued replies still prove contact
    with a majority at the previous heartbeat."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    leader = cluster.nodes["n3"].replica
    cluster.now = leader.next_deadline() or 0
    cluster.tick("n3")
    known, beaten = max(p.contact for p in leader.progress.values()), cluster.now
    answers = [(name, leader_answers(cluster, name)) for name in ("n1", "n2")]
    cluster.now = known + leader.election.timeout + 0.01
    assert cluster.now < beaten + leader.election.timeout
    for name, answer in answers:
        cluster.step("n3", Received(voter(name), answer, beaten + 0.002))
    cluster.tick("n3")
    assert leader.role == LEADER
    cluster.now = beaten + leader.election.timeout + 0.01
    cluster.step("n3", Received(voter("n1"), answers[0][1], beaten + 0.002))
    cluster.tick("n3")
    assert leader.role == FOLLOWER  # old replies do not extend the contact time


def test_leader_is_not_calm_during_a_transfer() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    cluster.step("n3", Transfer(voter("n2")))
    assert not cluster.nodes["n3"].replica.calm


def test_deferral_does_not_count_as_response_time() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    leader = cluster.nodes["n3"].replica
    cluster.now += 0.1
    cluster.tick("n3")
    beaten = cluster.now
    cluster.deliver("n3", "n1")
    answer = cluster.wire["n1", "n3"].popleft()
    cluster.now += 0.09
    cluster.step("n3", Received(voter("n1"), answer, beaten + 0.002))
    p = leader.progress[voter("n1")]
    assert p.answers[-1] == pytest.approx(0.002, abs=1e-4)
    assert p.contact == pytest.approx(beaten, abs=1e-4)


# -- interpreting replies ----------------------------------------------------------------------------------------------


def three() -> Cluster:
    """n3 leads, and both others hold entry 1."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    return cluster


def test_reordered_reply_is_not_mistaken_for_data_loss() -> None:
    """The reply reports a last index that was correct when it was sent."""
    cluster = three()
    for body in (b"a", b"b"):
        cluster.step("n3", Propose((body,)))
        cluster.deliver("n3", "n1")
        cluster.sync("n1")
    answers = cluster.wire["n1", "n3"]
    answers.rotate(1)
    cluster.deliver("n1", "n3")
    progress = cluster.nodes["n3"].replica.progress[voter("n1")]
    assert (progress.match, progress.regressed) == (3, False)


def refusal(cluster: Cluster, first: int, last: int, *, term: int = 0) -> AppendReply:
    round = cluster.nodes["n3"].replica._round
    return AppendReply(Term(1), False, Index(0), Term(term), Index(first), Index(last), round, 0, True)


def test_rejection_of_already_matched_entries_changes_nothing() -> None:
    cluster = three()
    progress = cluster.nodes["n3"].replica.progress[voter("n1")]
    cluster.receive("n3", "n1", refusal(cluster, 1, 5))
    assert (progress.state, progress.match, progress.next) == (REPLICATE, 1, 2)


def test_rejection_during_a_snapshot_install_changes_nothing() -> None:
    cluster = three()
    progress = cluster.nodes["n3"].replica.progress[voter("n1")]
    progress.state = SNAPSHOT
    cluster.receive("n3", "n1", refusal(cluster, 2, 1))
    assert progress.state == SNAPSHOT


def test_entries_lost_by_a_follower_do_not_count_towards_commit() -> None:
    """n1 acknowledged entry 2 and restarted without it, before the leader had persisted it."""
    cluster = three()
    cluster.crash("n2")
    cluster.nodes["n3"].disk_hangs = True
    cluster.step("n3", Propose((b"x",)))
    cluster.stabilize()
    leader = cluster.nodes["n3"].replica
    assert leader.progress[voter("n1")].match == 2
    cluster.crash("n1")
    cluster.restore("n1", 1)
    cluster.now += 0.1
    cluster.tick("n3")
    cluster.stabilize()
    assert leader.progress[voter("n1")].regressed
    cluster.sync("n3")
    assert leader.journal.commit_index == 1


# -- idle heartbeats ---------------------------------------------------------------------------------------------------


def beats(cluster: Cluster, seconds: float) -> list[float]:
    """Runs for `seconds` with immediate replies, and returns the times at which n3 sent to n1."""
    sent: list[float] = []
    cluster.emit = lambda line: sent.append(cluster.now) if line.startswith("n3 -> n1") else None
    cluster.run_to(cluster.now + seconds)
    return sent


def test_heartbeat_rate_halves_when_idle_and_recovers_after_a_write() -> None:
    """The next heartbeat announces the commit, so the idle rate must not delay it."""
    cluster = Cluster(3)
    cluster.elect("n3")
    timers, replicas = cluster.timers, [node.replica for node in cluster.nodes.values()]
    assert len(beats(cluster, 2)) >= 19, "response times are not known yet"
    cluster.run_to(cluster.now + 10)
    assert 9 <= len(beats(cluster, 2)) <= 11
    for _ in range(8):
        cluster.run_to(cluster.now + 0.57)
        cluster.step("n3", Propose((b"x",)))
        cluster.run_to(cluster.now + timers.heartbeat + 0.001)
        assert len({replica.journal.commit_index for replica in replicas}) == 1


def test_write_does_not_advance_the_heartbeat_of_a_leader_without_followers() -> None:
    """There is no follower to notify, and an extra timer iteration would only delay the write."""
    cluster = Cluster(1)
    cluster.elect("n1")
    replica = cluster.nodes["n1"].replica
    due = replica.next_deadline()
    cluster.step("n1", Propose((b"x",)))
    cluster.stabilize()
    assert replica.next_deadline() == due


def test_heartbeat_rate_is_not_reduced_for_slow_followers() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 12)
    for p in cluster.nodes["n3"].replica.progress.values():
        p.answers.extend([2 * cluster.timers.at_once] * 10)
    cluster.run_to(cluster.now + 1.1)
    assert len(beats(cluster, 2)) >= 19
