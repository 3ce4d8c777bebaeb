"""Voters that are short of disk space or far behind in applying. See also tests/simulation/test_impaired.py."""

from __future__ import annotations

import pytest

from p2p.raft.election import impairment
from p2p.raft.election.impairment import BEHIND_SECONDS, ApplyBacklog
from p2p.raft.election.rank import Timers
from p2p.raft.messages import TimeoutNow
from p2p.raft.replica import LEADER, Propose, SetDiskLow
from p2p.system.ids import Index
from tests.unit.p2p.raft.interaction import Cluster


@pytest.fixture
def few_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(impairment, "BEHIND_ENTRIES", 3)


def leaders(cluster: Cluster) -> list[str]:
    return list(cluster.leaders.values())


def test_backlog_is_long_while_its_oldest_entry_has_waited_too_long() -> None:
    backlog = ApplyBacklog()
    backlog.requested(Index(1), 0.0)
    backlog.requested(Index(2), 1.0)
    assert not backlog.is_long(2, BEHIND_SECONDS - 0.1)
    assert backlog.is_long(2, BEHIND_SECONDS)
    backlog.applied(Index(1))
    assert not backlog.is_long(1, BEHIND_SECONDS)
    backlog.applied(Index(2))
    assert not backlog.is_long(0, 1_000.0)


@pytest.mark.usefixtures("few_entries")
def test_restarted_voter_with_a_long_replay_delays_its_candidacy() -> None:
    """No leader has told it the commit index, and n3 would otherwise campaign first."""
    cluster = Cluster(3)
    cluster.preset("n3", [1] * 4)
    assert cluster.nodes["n3"].replica.election.deadline > cluster.nodes["n1"].replica.election.deadline


@pytest.mark.usefixtures("few_entries")
def test_voters_that_all_restart_with_a_long_replay_elect_a_leader() -> None:
    """They apply nothing until one of them leads, so waiting for the backlog to shrink would never end."""
    cluster = Cluster(3)
    for name in cluster.nodes:
        cluster.preset(name, [1] * 4)
    cluster.run_to(1.5)
    assert leaders(cluster) == ["n3"]


def test_impaired_voter_still_gives_its_vote() -> None:
    cluster = Cluster(3)
    cluster.crash("n3")
    cluster.step("n2", SetDiskLow(True))
    cluster.run_to(1.5)
    assert leaders(cluster) == ["n1"]


def test_sole_voter_leads_without_delay_although_it_is_impaired() -> None:
    cluster = Cluster(1)
    cluster.step("n1", SetDiskLow(True))
    cluster.run_to(0.0)
    assert leaders(cluster) == ["n1"]


def test_leader_that_serves_does_not_hand_over_because_of_a_slow_entry() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.run_to(2.0)
    cluster.nodes["n3"].chores_wait = True
    cluster.step("n3", Propose((b"slow",)))
    cluster.run_to(cluster.now + 3 * BEHIND_SECONDS)
    assert leaders(cluster) == ["n3"]


def test_leader_that_is_short_of_space_does_not_hand_over_to_a_learner() -> None:
    cluster = Cluster(1, learners=1)
    cluster.step("n1", SetDiskLow(True))
    cluster.run_to(Timers().room_steady + 1.0)
    replica = cluster.nodes["n1"].replica
    assert replica.role == LEADER and not replica.transferring


def test_failed_hand_over_is_not_repeated_immediately() -> None:
    """Writes wait during every attempt."""
    cluster, attempts = Cluster(3), []
    cluster.elect("n3")
    cluster.lose = lambda message: isinstance(message, TimeoutNow) and not attempts.append(message)
    cluster.step("n3", SetDiskLow(True))
    cluster.run_to(cluster.now + 1.9 * Timers().room_steady)
    assert len(attempts) == 2  # one for each follower
