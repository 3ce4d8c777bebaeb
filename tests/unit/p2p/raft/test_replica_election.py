"""Elections in the replica: campaigning, granting votes and stepping down."""

from __future__ import annotations

import itertools

import pytest

from p2p.raft.effects import Effect, RoleChanged, Send
from p2p.raft.messages import Append, AppendReply, Message, PreVote, PreVoteReply, TimeoutNow, Vote, VoteReply
from p2p.raft.replica import CANDIDATE, FOLLOWER, LEADER, ConfigRefused, Received, SetFitness, Tick, Transfer
from p2p.system.ids import Index, Term
from tests.unit.p2p.raft.interaction import Cluster, voter


def pre_vote(term: int = 0, *, log: tuple[int, int] = (0, 0), priority: int = 0) -> PreVote:
    """Returns a pre-vote for the term after `term`. `log` is the (index, term) of the candidate's last entry."""
    return PreVote(Term(term), Term(term + 1), Index(log[0]), Term(log[1]), priority)


def sent(effects: list[Effect]) -> list[Message]:
    return [effect.message for effect in effects if isinstance(effect, Send)]


# -- durability --------------------------------------------------------------------------------------------------------


def test_votes_are_requested_only_after_the_own_vote_is_persisted() -> None:
    """Raft Figure 2, persistent state."""
    cluster = Cluster(3)
    cluster.nodes["n3"].disk_hangs = True
    cluster.now = 0.65
    cluster.tick("n3")
    cluster.stabilize()
    assert cluster.nodes["n3"].replica.role == CANDIDATE
    assert not cluster.nodes["n1"].replica.term
    cluster.nodes["n3"].disk_hangs = False
    cluster.stabilize()
    assert cluster.nodes["n3"].replica.role == LEADER


def test_persisting_an_earlier_vote_does_not_release_a_later_ballot() -> None:
    """The first round times out before its write completes, so two votes are pending. The second ballot must wait for
    the second write. Otherwise, after a power failure, the node could vote again in a term that it had won."""
    cluster = Cluster(3)
    node = cluster.nodes["n3"]
    node.disk_hangs = True
    cluster.now = 0.65
    cluster.tick("n3")
    cluster.stabilize()
    cluster.now = node.replica.election.deadline
    cluster.tick("n3")
    cluster.stabilize()
    assert (node.replica.role, node.replica.term, len(node.writes)) == (CANDIDATE, 2, 2)
    cluster.sync("n3", 1)
    assert not cluster.wire.get(("n3", "n1"))
    cluster.sync("n3")
    assert cluster.wire["n3", "n1"][-1] == Vote(Term(2), Index(0), Term(0), False)


def test_vote_is_sent_only_after_it_is_persisted() -> None:
    cluster = Cluster(3)
    cluster.nodes["n1"].disk_hangs = True
    cluster.cut("n3", "n2")
    cluster.now = 0.65
    cluster.tick("n3")
    cluster.stabilize()
    n3 = cluster.nodes["n3"].replica
    assert n3.role == CANDIDATE
    cluster.receive("n1", "n3", Vote(Term(1), Index(0), Term(0), False))  # repeated while the write is pending
    cluster.stabilize()
    assert n3.role == CANDIDATE
    cluster.sync("n1")
    cluster.stabilize()
    assert n3.role == LEADER


def test_persisted_vote_is_resent_immediately() -> None:
    cluster = Cluster(3)
    ask = Vote(Term(1), Index(0), Term(0), False)
    cluster.now = 0.65
    cluster.receive("n1", "n3", ask)
    cluster.stabilize()
    effects = cluster.nodes["n1"].replica.step(Received(voter("n3"), ask), cluster.now)
    assert sent(effects) == [VoteReply(Term(1), True, "")]


def test_nothing_is_acknowledged_in_a_term_that_is_not_on_disk() -> None:
    """Raft Figure 2. Otherwise a follower could acknowledge old entries to the new leader, lose power before persisting
    the term, and let the old leader truncate entries that the new leader considers stored."""
    cluster = Cluster(3)
    cluster.preset("n1", [1])
    cluster.nodes["n1"].disk_hangs = True
    cluster.now = 0.65
    append = Append(Term(2), Index(1), Term(1), ((2, 0, b""),), Index(0), 7, ())
    cluster.receive("n1", "n3", append)
    cluster.receive("n1", "n3", append._replace(entries=(), prev_index=Index(1), round=8))
    assert not cluster.wire.get(("n1", "n3"))
    cluster.sync("n1")
    (reply,) = cluster.wire["n1", "n3"]
    assert isinstance(reply, AppendReply)
    assert (reply.match, reply.round, reply.term) == (2, 8, 2)


def test_acknowledgements_that_wait_for_the_term_do_not_pile_up() -> None:
    cluster = Cluster(3)
    node = cluster.nodes["n1"]
    for beat in range(100):
        cluster.receive("n1", "n3", Append(Term(1), Index(0), Term(0), (), Index(0), beat + 1, ()))
    assert not cluster.wire.get(("n1", "n3"))
    assert len(node.writes) == 1
    cluster.sync("n1")
    (reply,) = cluster.wire["n1", "n3"]
    assert isinstance(reply, AppendReply)
    assert reply.round == 100


# -- campaigning -------------------------------------------------------------------------------------------------------


def test_isolated_voter_keeps_campaigning_for_days() -> None:
    """The backoff between rounds is capped, and computing it must not overflow a float."""
    cluster = Cluster(3)
    cluster.crash("n1")
    cluster.crash("n2")
    n3 = cluster.nodes["n3"]
    n3.draw = 0.999
    for _ in range(5_000):
        cluster.now = n3.replica.election.deadline
        cluster.tick("n3")
    assert n3.replica.term == 0
    assert n3.replica.election.deadline - cluster.now <= cluster.timers.longest_backoff


def test_voting_round_starts_when_the_requests_are_sent() -> None:
    """The time spent persisting the candidate's own vote does not count."""
    cluster = Cluster(3)
    node = cluster.nodes["n3"]
    node.disk_hangs = True
    cluster.now = 0.65
    cluster.tick("n3")
    cluster.stabilize()
    whole_round = node.replica.election.deadline - 0.65
    cluster.now = 0.85
    cluster.sync("n3")
    assert node.replica.election.deadline == pytest.approx(0.85 + whole_round)


def test_a_pre_vote_for_another_term_does_not_count() -> None:
    """The reply belongs to an earlier round, in which the candidate had another term."""
    cluster = Cluster(3)
    cluster.preset("n3", [4])
    cluster.now = 0.65
    cluster.tick("n3")
    cluster.receive("n3", "n1", PreVoteReply(Term(1), Term(2), True, ""))
    assert cluster.nodes["n3"].replica.role == FOLLOWER
    cluster.receive("n3", "n1", PreVoteReply(Term(4), Term(5), True, ""))
    assert cluster.nodes["n3"].replica.role == CANDIDATE


def test_election_succeeds_with_disks_slower_than_a_round() -> None:
    """Rounds get longer. Each of a vote's two fsyncs takes 0.4 s here, which exceeds the first round."""
    cluster = Cluster(3)
    cluster.crash("n1")
    for name in ("n2", "n3"):
        cluster.nodes[name].disk_hangs = True
    due: dict[str, float] = {}
    while cluster.now < 10.0 and not cluster.leaders:
        cluster.now = round(cluster.now + 0.01, 2)
        for name in ("n2", "n3"):
            node = cluster.nodes[name]
            if node.writes and name not in due:
                due[name] = cluster.now + 0.4
            if cluster.now >= due.get(name, 1e9):
                del due[name]
                cluster.sync(name, 1)
            if cluster.now >= (node.replica.next_deadline() or 1e9):
                cluster.tick(name)
        cluster.stabilize()
    assert cluster.leaders


def test_candidate_stays_candidate_when_rejecting_a_lower_rank() -> None:
    """A "higher" rejection starts a campaign only on a voter that is not already campaigning."""
    cluster = Cluster(3)
    cluster.now = 0.65
    cluster.tick("n3")
    cluster.deliver("n3", "n1")
    cluster.deliver("n1", "n3")
    cluster.sync("n3")
    n3 = cluster.nodes["n3"].replica
    assert (n3.role, n3.term) == (CANDIDATE, 1)
    cluster.receive("n3", "n2", pre_vote(1))
    assert n3.role == CANDIDATE
    assert cluster.wire["n3", "n2"][-1] == PreVoteReply(Term(1), Term(2), False, "higher")


def test_candidate_that_becomes_unfit_does_not_become_leader() -> None:
    cluster = Cluster(3)
    cluster.now = 0.65
    cluster.tick("n3")
    cluster.deliver("n3", "n1")
    cluster.deliver("n1", "n3")
    assert cluster.nodes["n3"].replica.role == CANDIDATE
    cluster.step("n3", SetFitness(0, "no memory"))
    cluster.stabilize()
    assert cluster.nodes["n3"].replica.role == FOLLOWER
    assert not cluster.leaders


def test_learner_forgets_a_silent_leader() -> None:
    """A learner never campaigns, but it must not forward requests to a dead leader."""
    cluster = Cluster(3, learners=1)
    cluster.elect("n3")
    learner = cluster.nodes["n4"].replica
    assert learner.leader == voter("n3")
    cluster.crash("n3")
    deadline = learner.next_deadline()
    assert deadline is not None
    cluster.now = deadline
    (told,) = cluster.step("n4", Tick())
    assert isinstance(told, RoleChanged)
    assert told.leader is None
    assert learner.next_deadline() is None


def test_unfit_voter_forgets_a_silent_leader() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.step("n2", SetFitness(0, "no memory"))
    cluster.crash("n3")
    cluster.now = cluster.nodes["n2"].replica.election.deadline
    cluster.tick("n2")
    assert cluster.nodes["n2"].replica.leader is None


def test_regaining_contact_with_the_same_leader_is_not_a_leader_change() -> None:
    """Only changes double the hold-down."""
    cluster = Cluster(3)
    cluster.elect("n3")
    n1 = cluster.nodes["n1"].replica
    before = n1.election.preempt_after(cluster.now)
    for _ in range(3):
        cluster.now = n1.election.deadline
        cluster.tick("n1")  # it requests votes, but n3's heartbeat arrives first
        assert n1.leader is None
        cluster.receive("n1", "n3", Append(Term(1), Index(0), Term(0), (), Index(0), 1, ()))
        assert n1.leader == voter("n3")
    assert n1.election.preempt_after(cluster.now) == before


def test_role_change_includes_its_reason() -> None:
    cluster = Cluster(3)
    cluster.now = 0.65
    effects = cluster.step("n1", Received(voter("n3"), Vote(Term(1), Index(0), Term(0), False)))
    (told,) = [effect for effect in effects if isinstance(effect, RoleChanged)]
    assert "n3" in told.why


def test_sole_voter_is_elected_on_a_late_first_tick() -> None:
    cluster = Cluster(1)
    cluster.now = 5.0
    cluster.tick("n1")
    cluster.stabilize()
    assert cluster.nodes["n1"].replica.role == LEADER


# -- handing over ------------------------------------------------------------------------------------------------------


def test_transfer_to_another_voter_is_rejected_while_one_is_in_progress() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.crash("n2")
    cluster.step("n3", Transfer(voter("n2")))
    cluster.step("n3", Transfer(voter("n2")))
    with pytest.raises(ConfigRefused, match="n2"):
        cluster.step("n3", Transfer(voter("n1")))


def test_failed_transfer_to_a_preferred_voter_is_not_retried_immediately() -> None:
    """Otherwise the leader would reject proposals for one election timeout E out of every E + 0.1 s."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.step("n1", SetFitness(9))
    cluster.lose = lambda message: isinstance(message, TimeoutNow)
    n3 = cluster.nodes["n3"].replica
    handovers, before = [], False
    while cluster.now < 200:
        cluster.run_to(cluster.now + 0.05)
        if n3.transferring and not before:
            handovers.append(cluster.now)
        before = n3.transferring
    assert len(handovers) > 1
    steady = cluster.timers.preempt_steady
    assert all(later - earlier >= steady for earlier, later in itertools.pairwise(handovers))


def test_timeout_now_from_an_earlier_term_is_ignored() -> None:
    """The message was in flight while its sender was deposed and re-elected."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.crash("n3")
    cluster.restart("n3")
    cluster.elect("n3")
    cluster.receive("n1", "n3", TimeoutNow(Term(1), Index(2)))
    assert (cluster.nodes["n1"].replica.role, cluster.nodes["n1"].replica.term) == (FOLLOWER, 2)
    cluster.receive("n1", "n3", TimeoutNow(Term(2), Index(2)))
    assert (cluster.nodes["n1"].replica.role, cluster.nodes["n1"].replica.term) == (CANDIDATE, 3)


# -- votes -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["n1", "n3"], ids=["a follower", "the leader itself"])
def test_vote_request_during_a_lease_is_rejected_without_adopting_its_term(name: str) -> None:
    """Ongaro §4.2.3. A request that results from a leadership transfer is exempt."""
    cluster = Cluster(3)
    cluster.elect("n3")
    ask = Vote(Term(5), Index(9), Term(4), False)
    replica = cluster.nodes[name].replica
    assert sent(cluster.step(name, Received(voter("n2"), ask))) == [VoteReply(Term(1), False, "lease")]
    assert (replica.term, replica.leader) == (1, voter("n3"))
    cluster.receive(name, "n2", ask._replace(transfer=True))
    assert (replica.term, replica.voted_for) == (5, voter("n2"))


def test_one_vote_per_term() -> None:
    cluster = Cluster(3)
    cluster.now = 0.65
    ask = Vote(Term(1), Index(0), Term(0), False)
    for sender in ("n2", "n3", "n2"):
        cluster.receive("n1", sender, ask)
        cluster.stabilize("n1")
    assert cluster.wire["n1", "n3"][-1] == VoteReply(Term(1), False, "voted")
    assert list(cluster.wire["n1", "n2"]) == [VoteReply(Term(1), True, "")] * 2


def test_vote_request_for_a_stale_term_is_rejected_with_the_current_term() -> None:
    cluster = Cluster(3)
    cluster.preset("n1", [3])
    ask = Vote(Term(2), Index(9), Term(2), False)
    assert sent(cluster.step("n1", Received(voter("n3"), ask))) == [VoteReply(Term(3), False, "term")]


def test_only_granting_a_vote_resets_the_election_timer() -> None:
    """Raft §5.2: a voter waits only for a candidate that can win."""
    cluster = Cluster(3)
    cluster.preset("n1", [1])
    replica = cluster.nodes["n1"].replica
    cluster.now = 0.65
    before = replica.election.deadline
    cluster.receive("n1", "n2", Vote(Term(2), Index(0), Term(0), False))
    assert replica.election.deadline == before
    cluster.receive("n1", "n3", Vote(Term(3), Index(1), Term(1), False))
    assert replica.election.deadline >= cluster.now + cluster.timers.election


# -- adaptive election timeout -----------------------------------------------------------------------------------------


def beat(cluster: Cluster, seconds: float, late: dict[str, int]) -> None:
    """Sends heartbeats from n3. `late` is the delay of each follower's replies, in heartbeats."""
    end = cluster.now + seconds
    while cluster.now < end:
        cluster.now += cluster.timers.heartbeat + 1e-6
        cluster.tick("n3")
        for name, beats in late.items():
            cluster.deliver("n3", name)
            cluster.stabilize(name)
            while len(cluster.wire.get((name, "n3"), ())) > beats:
                cluster.deliver(name, "n3", 1)


def test_timeout_rises_with_a_slow_majority_and_recovers() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    leader, n1 = cluster.nodes["n3"].replica, cluster.nodes["n1"].replica
    beat(cluster, 8, {"n1": 4, "n2": 4})
    slow = cluster.timers.slow_factor * 4 * cluster.timers.heartbeat
    assert leader.role == LEADER
    assert leader.election.timeout == pytest.approx(slow, rel=0.02)
    assert n1.election.timeout == pytest.approx(slow, rel=0.02)
    assert n1.election.deadline - n1.election.contact >= slow
    beat(cluster, 25, {"n1": 0, "n2": 0})
    assert leader.election.timeout == n1.election.timeout == cluster.timers.election


@pytest.mark.parametrize(("led_seconds", "factor"), [(0, 2), (8, 1)])
def test_timeout_doubles_if_a_leader_misses_it_before_it_could_adapt(led_seconds: float, factor: int) -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    beat(cluster, led_seconds, {"n1": 0, "n2": 0})
    leader = cluster.nodes["n3"].replica
    cluster.now += leader.election.timeout + 0.01
    cluster.tick("n3")
    assert leader.role == FOLLOWER
    assert leader.election.timeout == factor * cluster.timers.election


def test_doubled_timeout_reaches_followers_with_the_first_message_and_lasts_only_until_it_is_measured() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    leader, n1 = cluster.nodes["n3"].replica, cluster.nodes["n1"].replica
    cluster.now += leader.election.timeout + 0.01
    cluster.tick("n3")
    cluster.elect("n3")
    assert leader.election.timeout == n1.election.timeout == 2 * cluster.timers.election
    beat(cluster, 6.5, {"n1": 0, "n2": 0})
    assert leader.election.timeout == n1.election.timeout == cluster.timers.election


@pytest.mark.parametrize(("vote_seconds", "timeout"), [(0.1, 0.6), (1.0, 3.0)])
def test_new_leader_takes_its_timeout_from_slow_votes(vote_seconds: float, timeout: float) -> None:
    cluster = Cluster(3)
    leader, n1 = cluster.nodes["n3"].replica, cluster.nodes["n1"].replica
    cluster.now = leader.election.deadline
    cluster.tick("n3")
    cluster.deliver("n3", "n1")
    cluster.stabilize("n3")
    cluster.deliver("n1", "n3")
    cluster.stabilize("n3")
    cluster.now += vote_seconds
    cluster.stabilize()
    assert leader.role == LEADER
    assert [leader.election.timeout, n1.election.timeout] == pytest.approx([timeout] * 2)


def test_one_slow_follower_of_two_does_not_raise_the_timeout() -> None:
    """The leader and the faster follower form a majority."""
    cluster = Cluster(3)
    cluster.elect("n3")
    beat(cluster, 8, {"n1": 4, "n2": 0})
    assert cluster.nodes["n3"].replica.election.timeout == cluster.timers.election


def test_raised_timeout_also_delays_stepping_down() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    beat(cluster, 8, {"n1": 4, "n2": 4})
    leader = cluster.nodes["n3"].replica
    contact = max(p.contact for p in leader.progress.values())
    cluster.now = contact + leader.election.timeout - 0.01
    cluster.tick("n3")
    assert leader.role == LEADER
    cluster.now = contact + leader.election.timeout + 0.01
    cluster.tick("n3")
    assert leader.role == FOLLOWER


def test_a_deposed_leader_knows_when_a_majority_last_followed_it() -> None:
    """That time, and not the time of its election, determines the age of its copy."""
    cluster = Cluster(3)
    cluster.elect("n3")
    beat(cluster, 8, {"n1": 0, "n2": 0})
    leader, followed = cluster.nodes["n3"].replica, cluster.now
    cluster.now += 2 * leader.election.timeout
    cluster.tick("n3")
    assert leader.role == FOLLOWER
    assert followed - 2 * cluster.timers.heartbeat < leader.confirmed <= followed
