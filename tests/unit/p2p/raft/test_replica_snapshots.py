"""Offering and installing snapshots (Raft §7) without ever discarding acknowledged entries."""

from __future__ import annotations

import pytest

from p2p.raft.effects import Config, Effect, HardState, Install, OfferSnapshot, RoleChanged, SnapshotMeta
from p2p.raft.journal.log import LogStart
from p2p.raft.journal.progress import REPLICATE, SNAPSHOT
from p2p.raft.messages import Append, AppendReply, PreVote, PreVoteReply, SnapshotOffer, TimeoutNow, Vote, VoteReply
from p2p.raft.replica import (
    Compacted,
    Installed,
    InstallFailed,
    Persisted,
    Propose,
    Received,
    Replica,
    SnapshotOffered,
    Tick,
    Unreachable,
)
from p2p.system.ids import Index, Term, VoterId
from tests.unit.p2p.raft.interaction import Cluster, voter

CONFIG = Config((voter("n1"), voter("n2"), voter("n3")))


def offer(index: int, last_term: int, *, term: int = 2, config: Config = CONFIG) -> SnapshotOffer:
    return SnapshotOffer(
        Term(term), Index(index), Term(last_term), config.encode(), bytes(16), f"state-{index}", 1, "0" * 64, 7
    )


def meta(index: int, term: int) -> SnapshotMeta:
    return SnapshotMeta(Index(index), Term(term), CONFIG, bytes(16), f"state-{index}", 1, "0" * 64)


def follower(*terms: int) -> Cluster:
    """Returns a cluster in which n1 has entries of these terms, none known to be committed."""
    cluster = Cluster(3)
    cluster.preset("n1", list(terms), term=2)
    return cluster


def installs(effects: list[Effect]) -> list[Install]:
    return [effect for effect in effects if isinstance(effect, Install)]


def last_answer(cluster: Cluster) -> AppendReply:
    cluster.stabilize("n1")
    answer = cluster.wire["n1", "n3"][-1]
    assert isinstance(answer, AppendReply)
    return answer


# -- whether to install ------------------------------------------------------------------------------------------------


def test_snapshot_covered_by_the_log_is_skipped_and_later_entries_stay() -> None:
    """n1 has acknowledged entries 4 and 5. Installing the snapshot at index 3 would discard them."""
    cluster = follower(1, 1, 2, 2, 2)
    effects = cluster.step("n1", Received(voter("n3"), offer(3, 2)))
    journal = cluster.nodes["n1"].replica.journal
    assert not installs(effects)
    assert (journal.last_index, journal.commit_index) == (5, 3)
    assert last_answer(cluster).match == 3


def test_snapshot_below_the_commit_index_is_skipped() -> None:
    cluster = follower(1, 1, 2)
    cluster.receive("n1", "n3", Append(Term(2), Index(3), Term(2), (), Index(3), 1, ()))
    assert not installs(cluster.step("n1", Received(voter("n3"), offer(2, 1))))
    assert last_answer(cluster).match == 3


@pytest.mark.parametrize(
    ("log", "index", "last_term"),
    [((1, 1), 5, 2), ((), 5, 2), ((1, 1, 1, 1, 1, 1), 5, 2)],
    ids=["the log is shorter", "the log is blank", "another entry is there"],
)
def test_snapshot_not_covered_by_the_log_is_installed(log: tuple[int, ...], index: int, last_term: int) -> None:
    cluster = follower(*log)
    (install,) = installs(cluster.step("n1", Received(voter("n3"), offer(index, last_term))))
    assert (install.source, install.snapshot.index, install.snapshot.config) == (voter("n3"), index, CONFIG)
    replica = cluster.nodes["n1"].replica
    replica.step(Installed(voter("n3"), install.snapshot), cluster.now)
    journal = replica.journal
    assert (journal.log.base, journal.last_index, journal.last) == (5, 5, (2, 5))
    assert (journal.commit_index, journal.applied_index, journal.stable_index) == (5, 5, 5)
    assert replica.config == CONFIG
    replica.check_invariants()


def test_one_install_at_a_time() -> None:
    cluster = follower(1)
    assert installs(cluster.step("n1", Received(voter("n3"), offer(5, 2))))
    assert not installs(cluster.step("n1", Received(voter("n3"), offer(9, 2))))
    cluster.step("n1", InstallFailed())
    assert installs(cluster.step("n1", Received(voter("n3"), offer(9, 2))))


def test_offer_with_an_invalid_configuration_is_dropped_and_counted() -> None:
    cluster = follower(1)
    nonsense = offer(5, 2)._replace(config=b"nonsense")
    assert not installs(cluster.step("n1", Received(voter("n3"), nonsense)))
    assert cluster.nodes["n1"].replica.dropped == 1
    assert cluster.nodes["n1"].replica.installing is None


def test_offer_from_an_earlier_term_is_rejected() -> None:
    cluster = follower(1)
    assert not installs(cluster.step("n1", Received(voter("n3"), offer(5, 1, term=1))))
    answer = cluster.wire["n1", "n3"][-1]
    assert isinstance(answer, AppendReply)
    assert (answer.ok, answer.term) == (False, 2)


# -- during an install -------------------------------------------------------------------------------------------------


def installing() -> Cluster:
    cluster = follower(1)
    cluster.nodes["n1"].chores_wait = True
    cluster.receive("n1", "n3", offer(5, 2))
    cluster.stabilize("n1")
    assert cluster.nodes["n1"].replica.installing is not None
    return cluster


def test_installing_follower_replies_but_appends_and_applies_nothing() -> None:
    cluster = installing()
    replica = cluster.nodes["n1"].replica
    cluster.receive("n1", "n3", Append(Term(2), Index(1), Term(1), ((2, 0, b"x"),), Index(2), 9, ()))
    assert (replica.journal.last_index, replica.journal.commit_index) == (1, 0)
    answer = last_answer(cluster)
    assert (answer.ok, answer.match, answer.round, answer.ready) == (True, 0, 9, False)


def test_committed_entries_are_not_applied_during_an_install() -> None:
    """The state is about to be replaced, so an entry applied now could be applied twice."""
    cluster = follower(1)
    cluster.nodes["n1"].disk_hangs = True
    cluster.receive("n1", "n3", Append(Term(2), Index(1), Term(1), ((2, 0, b"x"),), Index(2), 1, ()))
    cluster.receive("n1", "n3", offer(5, 2))
    replica = cluster.nodes["n1"].replica
    assert (replica.journal.commit_index, replica.installing is not None) == (2, True)
    cluster.sync("n1")
    assert cluster.nodes["n1"].applied == 1
    cluster.step("n1", InstallFailed())
    assert cluster.nodes["n1"].applied == 2


def test_installing_follower_votes_but_does_not_campaign() -> None:
    cluster = installing()
    replica = cluster.nodes["n1"].replica
    cluster.receive("n1", "n3", TimeoutNow(Term(2), Index(1)))
    assert replica.role == "follower"
    cluster.now = replica.election.deadline
    cluster.tick("n1")
    assert (replica.role, replica.term, replica.election.ballot) == ("follower", 2, None)
    cluster.receive("n1", "n2", Vote(Term(3), Index(9), Term(2), False))
    cluster.stabilize("n1")
    assert cluster.wire["n1", "n2"][-1] == VoteReply(Term(3), True, "")


def test_installing_follower_does_not_outrank_a_candidate() -> None:
    cluster = installing()
    cluster.nodes["n1"].replica.election.priority = 9
    cluster.now = 5.0
    cluster.receive("n1", "n2", PreVote(Term(2), Term(3), Index(1), Term(1), 0))
    reply = cluster.wire["n1", "n2"][-1]
    assert isinstance(reply, PreVoteReply)
    assert reply.granted


def test_write_to_the_old_log_does_not_advance_the_new_one() -> None:
    """The write was pending when the snapshot replaced the log."""
    cluster = follower(1)
    cluster.nodes["n1"].disk_hangs = True
    entries = tuple((2, 0, b"x") for _ in range(9))
    cluster.receive("n1", "n3", Append(Term(2), Index(1), Term(1), entries, Index(0), 1, ()))
    replica = cluster.nodes["n1"].replica
    seq = cluster.nodes["n1"].writes[-1].seq
    replica.step(Received(voter("n2"), offer(5, 3, term=3)), cluster.now)
    replica.step(Installed(voter("n2"), meta(5, 3)), cluster.now)
    replica.step(Persisted(seq + 1), cluster.now)
    assert (replica.journal.stable_index, replica.journal.last_index) == (5, 5)
    replica.check_invariants()


def test_an_install_for_an_earlier_leader_is_not_acknowledged_to_the_new_one() -> None:
    """The new leader finds the end of the log by probing. The reply would carry the old leader's round."""
    cluster = installing()
    replica = cluster.nodes["n1"].replica
    cluster.receive("n1", "n2", Append(Term(3), Index(0), Term(0), (), Index(0), 1, ()))
    cluster.stabilize("n1")
    before = len(cluster.wire["n1", "n2"])
    replica.step(Installed(voter("n3"), meta(5, 2)), cluster.now)
    assert len(cluster.wire["n1", "n2"]) == before
    assert replica.leader == voter("n2")


# -- offering ----------------------------------------------------------------------------------------------------------


def behind() -> Cluster:
    """n3 leads and has compacted what n1 lacks."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.2)
    cluster.crash("n1")
    cluster.step("n3", Propose((b"x",) * 5))
    cluster.run_to(cluster.now + 0.2)
    cluster.compact("n3", 6)
    cluster.nodes["n3"].chores_wait = True
    cluster.restart("n1")
    return cluster


def offers(cluster: Cluster) -> int:
    return sum(isinstance(chore, OfferSnapshot) for chore in cluster.nodes["n3"].chores)


def test_snapshot_offers_are_rate_limited() -> None:
    cluster = behind()
    cluster.run_to(cluster.now + 1.5)
    assert offers(cluster) == 1
    cluster.run_to(cluster.now + 2.5)
    assert offers(cluster) == 2


def test_a_broken_connection_does_not_stop_an_install() -> None:
    cluster = behind()
    cluster.run_to(cluster.now + 1)
    progress = cluster.nodes["n3"].replica.progress[voter("n1")]
    cluster.step("n3", Unreachable(voter("n1")))
    assert progress.state == SNAPSHOT


def test_follower_behind_the_compacted_log_catches_up_by_snapshot() -> None:
    cluster = behind()
    cluster.nodes["n3"].chores_wait = False
    cluster.run_to(cluster.now + 1)
    progress = cluster.nodes["n3"].replica.progress[voter("n1")]
    assert progress.state == REPLICATE
    assert cluster.log("n1") == cluster.log("n3")
    # The install is acknowledged unsolicited, so it does not count as a response time.
    assert max(progress.answers) < 0.1


def test_compaction_during_a_fetch_leads_to_a_snapshot() -> None:
    """The log is compacted past the requested entries before the fetch completes."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.2)
    cluster.step("n3", Propose((b"x",) * 5))
    cluster.run_to(cluster.now + 0.2)
    cluster.crash("n1")
    cluster.step("n3", Propose((b"y",) * 5))
    cluster.run_to(cluster.now + 0.2)
    cluster.crash("n3")
    cluster.restart("n3")
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.7)
    node = cluster.nodes["n3"]
    node.chores_wait = True
    cluster.restart("n1")
    cluster.run_to(cluster.now + 0.7)
    progress = node.replica.progress[voter("n1")]
    assert progress.fetching
    node.store.compact(Index(12))
    cluster.take_snapshot("n3")
    cluster.step("n3", Compacted(Index(12)))
    node.chores_wait = False
    cluster.run_to(cluster.now + 1)
    assert progress.state == REPLICATE
    assert cluster.nodes["n1"].state == node.state


def test_role_change_is_emitted_once() -> None:
    """Repeated messages must not notify the driver again."""
    cluster = follower(1)
    beat = Append(Term(2), Index(0), Term(0), (), Index(0), 1, ())
    first = cluster.step("n1", Received(voter("n3"), beat))
    again = cluster.step("n1", Received(voter("n3"), beat))
    assert [isinstance(e, RoleChanged) for e in first].count(True) == 1
    assert not any(isinstance(e, RoleChanged) for e in again)
    assert not any(isinstance(e, RoleChanged) for e in cluster.step("n1", Tick()))


def test_voter_in_an_installed_configuration_campaigns_at_its_deadline() -> None:
    cluster = Cluster(1, nonmembers=1)
    replica = cluster.nodes["n2"].replica
    config = Config((voter("n1"), VoterId("n2@d")))
    cluster.receive("n2", "n1", offer(5, 1, term=1, config=config))
    replica.step(Installed(voter("n1"), meta(5, 1)._replace(config=config)), cluster.now)
    deadline = replica.next_deadline()
    assert deadline is not None
    assert deadline > cluster.now
    replica.step(Tick(), deadline)
    assert replica.election.ballot is not None


def test_later_term_of_an_installed_log_is_adopted_at_startup() -> None:
    """The power failed after the install but before the new term was persisted. The node cannot have voted in that
    term, because the vote would have been persisted first."""
    start = LogStart(base=Index(5), base_term=Term(7), base_config=CONFIG, last=Index(5))
    replica = Replica(voter("n1"), HardState(Term(4), voter("n2")), start, applied=Index(5), now=0.0, draw=lambda: 0.0)
    assert (replica.term, replica.voted_for) == (7, None)
    replica.step(Received(voter("n3"), Vote(Term(7), Index(5), Term(7), False)), 0.0)
    assert replica.voted_for == voter("n3")


def test_a_term_later_than_the_log_is_kept_with_its_vote() -> None:
    start = LogStart(base=Index(5), base_term=Term(4), base_config=CONFIG, last=Index(5))
    replica = Replica(voter("n1"), HardState(Term(4), voter("n2")), start, applied=Index(5), now=0.0, draw=lambda: 0.0)
    assert (replica.term, replica.voted_for) == (4, voter("n2"))


def test_snapshot_that_is_not_needed_is_not_offered() -> None:
    """The follower caught up or was removed while the snapshot was being taken."""
    cluster = Cluster(3)
    cluster.elect("n3")
    for name in ("n1", "n9"):
        assert cluster.step("n3", SnapshotOffered(voter(name), meta(1, 1))) == []
    assert cluster.step("n2", SnapshotOffered(voter("n1"), meta(1, 1))) == []
