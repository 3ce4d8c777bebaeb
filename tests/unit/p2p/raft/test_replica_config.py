"""Membership changes, one voter at a time (Ongaro 2014, §4, with the 2015 fix)."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.raft.effects import Config, ReadReady
from p2p.raft.messages import Append, AppendReply, TimeoutNow
from p2p.raft.replica import (
    CLOSE_ENTRIES,
    FOLLOWER,
    LEADER,
    REMOVAL_NOTICE_SECONDS,
    ConfigRefused,
    NotifyRemoved,
    Propose,
    Read,
    Reconfigure,
    Tick,
)
from p2p.system.ids import Index, Term, VoterId
from tests.unit.p2p.raft.interaction import Cluster, voter


def members(voters: str, learners: str = "") -> Config:
    return Config(tuple(map(voter, voters.split())), tuple(map(voter, learners.split())))


def test_removed_leader_campaigns_while_its_removal_is_uncommitted() -> None:
    """Ongaro §4.2.2, Figure 4.6. The leader of two voters removes itself and crashes before replicating the change.

    The other voter cannot win, because its log is shorter. The removed one must campaign without counting its own vote,
    commit its removal and step down.
    """
    cluster = Cluster(2)
    cluster.elect("n1")
    cluster.cut("n1", "n2")
    cluster.step("n1", Reconfigure(members("n2")))
    cluster.sync("n1")
    cluster.crash("n1")
    cluster.cuts.clear()
    cluster.now += 10
    cluster.restart("n1")
    cluster.run_to(cluster.now + 20)
    n1, n2 = cluster.nodes["n1"].replica, cluster.nodes["n2"].replica
    assert n2.role == LEADER
    assert n2.config == members("n2")
    assert n1.role == FOLLOWER


def test_removed_voter_stops_campaigning_once_it_learns_of_its_removal() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.step("n3", Reconfigure(members("n2 n3")))
    cluster.run_to(cluster.now + 1)
    n1 = cluster.nodes["n1"].replica
    assert n1.config == members("n2 n3")
    cluster.run_to(cluster.now + 10)
    assert n1.next_deadline() is None
    assert cluster.leaders == {1: "n3"}


def test_a_voter_named_twice_counts_once() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    twice = members("n1 n2 n3 n3", "")
    before = cluster.nodes["n3"].replica.journal.last_index
    cluster.step("n3", Reconfigure(twice))
    assert cluster.nodes["n3"].replica.config == members("n1 n2 n3")
    assert cluster.nodes["n3"].replica.journal.last_index == before


def with_learner() -> Cluster:
    """Returns a cluster with leader n1 and the up-to-date learner n2."""
    cluster = Cluster(1, nonmembers=1)
    cluster.elect("n1")
    cluster.step("n1", Reconfigure(members("n1", "n2")))
    cluster.run_to(cluster.now + 1)
    return cluster


def test_up_to_date_learner_can_be_promoted() -> None:
    cluster = with_learner()
    cluster.step("n1", Reconfigure(members("n1 n2")))
    cluster.run_to(cluster.now + 1)
    assert cluster.nodes["n2"].replica.config == members("n1 n2")


def test_silent_learner_is_not_promoted() -> None:
    """One live voter of two is not a majority, so the change would stop the cluster and could not be undone."""
    cluster = with_learner()
    cluster.crash("n2")
    cluster.run_to(cluster.now + 1)
    with pytest.raises(ConfigRefused, match="not up to date"):
        cluster.step("n1", Reconfigure(members("n1 n2")))
    assert cluster.nodes["n1"].replica.config == members("n1", "n2")


def test_regressed_learner_is_not_promoted() -> None:
    cluster = with_learner()
    held = cluster.nodes["n1"].replica
    cluster.step("n1", Propose((b"x",)))
    cluster.stabilize()
    cluster.now += 0.1
    cluster.tick("n1")
    forgetful = AppendReply(Term(1), False, Index(0), Term(0), Index(2), Index(1), held._round, 0, True)
    cluster.receive("n1", "n2", forgetful)
    assert held.progress[voter("n2")].regressed
    with pytest.raises(ConfigRefused, match="not up to date"):
        cluster.step("n1", Reconfigure(members("n1 n2")))


def test_reads_waiting_for_a_removed_voter_complete() -> None:
    cluster = Cluster(2)
    cluster.elect("n2")
    cluster.crash("n1")
    assert cluster.step("n2", Read(7)) != []
    cluster.step("n2", Reconfigure(members("n2")))
    cluster.stabilize()
    cluster.now += 0.1
    answers = [effect for effect in cluster.step("n2", Tick()) if isinstance(effect, ReadReady)]
    assert [answer.context for answer in answers] == [7]


def test_first_catch_up_round_does_not_end_before_entries_are_stored() -> None:
    """Ongaro §4.2.1: a round ends when the learner has every entry that existed at its start."""
    cluster = Cluster(1, nonmembers=1)
    cluster.elect("n1")
    cluster.step("n1", Propose((b"x",) * 1000))
    cluster.stabilize()
    cluster.nodes["n2"].disk_hangs = True
    cluster.step("n1", Reconfigure(members("n1", "n2")))
    cluster.run_to(cluster.now + 0.1)
    cluster.sync("n2", 1)  # only the term; the entries are still pending
    cluster.run_to(cluster.now + 0.3)
    learner = cluster.nodes["n1"].replica.progress[voter("n2")]
    assert (learner.match, learner.round_seconds) == (0, float("inf"))
    cluster.nodes["n2"].disk_hangs = False
    cluster.run_to(cluster.now + 0.3)
    assert learner.match == 1002
    assert learner.round_seconds < 1


def test_invalid_configuration_entry_is_dropped_without_changing_the_log() -> None:
    """Invalid input from a peer must not crash the replica."""
    cluster = Cluster(3)
    cluster.preset("n1", [1, 1])
    replica = cluster.nodes["n1"].replica
    nonsense = Append(Term(2), Index(1), Term(1), ((2, 1, b"\xff no configuration"),), Index(0), 1, ())
    cluster.receive("n1", "n3", nonsense)
    cluster.stabilize()
    assert [e.term for e in cluster.log("n1")] == [1, 1]
    assert replica.dropped == 1


def test_leader_stays_until_its_removal_is_committed() -> None:
    """Committing the entries before the removal must not make it step down."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    cluster.step("n3", Propose((b"x",)))
    cluster.step("n3", Reconfigure(members("n1 n2")))
    for name in ("n1", "n2"):
        cluster.deliver("n3", name, 1)
        cluster.sync(name)
        cluster.deliver(name, "n3")
    leader = cluster.nodes["n3"].replica
    assert (leader.journal.commit_index, leader.journal.log.config_index) == (2, 3)
    assert leader.role == LEADER
    cluster.stabilize()
    assert leader.role == FOLLOWER


def test_voter_removed_while_down_is_notified_on_its_return() -> None:
    """No member of the new configuration contacts it, and its pre-votes are rejected because of the lease."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    cluster.crash("n1")
    cluster.step("n3", Reconfigure(members("n2 n3")))
    cluster.run_to(cluster.now + REMOVAL_NOTICE_SECONDS + 1)
    cluster.restart("n1")
    cluster.run_to(cluster.now + 3)
    leader = cluster.nodes["n3"].replica
    assert (leader.role, leader.term) == (LEADER, 1)
    assert cluster.nodes["n1"].replica.config == members("n1 n2 n3")
    for wrong in ("n2", "n3"):  # still members
        before = dict(leader.progress)
        cluster.step("n3", NotifyRemoved(voter(wrong)))
        assert leader.progress == before
    cluster.step("n2", NotifyRemoved(voter("n1")))  # not the leader
    cluster.step("n3", NotifyRemoved(voter("n3")))
    assert voter("n3") not in leader.progress
    cluster.step("n3", NotifyRemoved(voter("n1")))
    told = leader.progress[voter("n1")]
    cluster.step("n3", NotifyRemoved(voter("n1")))
    assert leader.progress[voter("n1")] is told
    cluster.run_to(cluster.now + 0.3)
    assert cluster.nodes["n1"].replica.config == members("n2 n3")
    cluster.run_to(cluster.now + REMOVAL_NOTICE_SECONDS + 0.5)
    assert voter("n1") not in leader.progress
    assert (leader.role, leader.term) == (LEADER, 1)


def test_removed_voter_must_become_a_learner_before_voting_again() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.3)
    cluster.step("n3", Reconfigure(members("n2 n3")))
    cluster.stabilize()
    assert voter("n1") in cluster.nodes["n3"].replica.progress
    with pytest.raises(ConfigRefused, match="must be a learner first"):
        cluster.step("n3", Reconfigure(members("n1 n2 n3")))
    cluster.step("n3", Reconfigure(members("n2 n3", "n1")))
    cluster.run_to(cluster.now + REMOVAL_NOTICE_SECONDS + 1)
    assert voter("n1") in cluster.nodes["n3"].replica.progress
    cluster.step("n3", Reconfigure(members("n1 n2 n3")))
    cluster.run_to(cluster.now + 0.3)
    assert cluster.nodes["n1"].replica.config == members("n1 n2 n3")


def test_lagging_learner_is_not_promoted() -> None:
    cluster = with_learner()
    cluster.nodes["n2"].disk_hangs = True
    cluster.step("n1", Propose((b"x",) * (CLOSE_ENTRIES + 1)))
    cluster.stabilize()
    with pytest.raises(ConfigRefused, match="not up to date"):
        cluster.step("n1", Reconfigure(members("n1 n2")))
    cluster.nodes["n2"].disk_hangs = False
    cluster.stabilize()
    assert cluster.step("n1", Reconfigure(members("n1 n2")))


def test_learner_ignores_timeout_now() -> None:
    cluster = with_learner()
    cluster.receive("n2", "n1", TimeoutNow(Term(1), Index(2)))
    assert cluster.nodes["n2"].replica.role == FOLLOWER
    assert cluster.nodes["n2"].replica.term == 1


# -- the body of a configuration entry ---------------------------------------------------------------------------------

names = st.text("abcxyz0189-", min_size=1, max_size=4).map(lambda name: VoterId(f"{name}@{name}"))


@given(st.lists(names, unique=True, max_size=6), st.integers(0, 6))
def test_configuration_round_trips(voters: list[VoterId], split: int) -> None:
    config = Config(tuple(sorted(voters[:split])), tuple(sorted(voters[split:])))
    assert Config.decode(config.encode()) == config


@pytest.mark.parametrize(
    "body",
    [b"", b"a@1", b"a@1,;", b",a@1;", b"a@1,,b@1;", b"a@1,a@1;", b"a@1;a@1", b";a@1,a@1", b"\xff;", b"a@1;b@1;c@1,"],
)
def test_invalid_configuration_body_is_rejected(body: bytes) -> None:
    with pytest.raises(ValueError):
        Config.decode(body)


def test_check_quorum_uses_a_new_configuration_immediately() -> None:
    """Recent replies from two of three voters are not a majority of four."""
    cluster = Cluster(3, learners=1)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 1)
    leader = cluster.nodes["n3"].replica
    cluster.crash("n1")
    cluster.crash("n4")
    silent_since = leader.progress[voter("n1")].contact
    cluster.run_to(silent_since + leader.election.timeout - 0.05)
    assert leader.role == LEADER
    all_four = tuple(voter(f"n{n}") for n in range(1, 5))
    cluster.step("n3", Reconfigure(Config(all_four, ())))
    cluster.run_to(silent_since + leader.election.timeout + 0.01)
    assert leader.role == FOLLOWER
    assert leader.why == "a majority does not answer"
