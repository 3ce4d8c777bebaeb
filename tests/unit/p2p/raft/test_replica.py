"""The replica's interface to its driver: the effects of each event, and rejections that leave it unchanged."""

from __future__ import annotations

import copy
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from p2p.raft.effects import Apply, Config, HardState, Persist, ReadFailed, ReadReady, RoleChanged, Send
from p2p.raft.election.rank import Timers
from p2p.raft.journal.log import LogStart
from p2p.raft.messages import Append, AppendReply, PreVote, TimeoutNow, Vote, VoteReply
from p2p.raft.replica import (
    MAX_READS,
    Applied,
    ConfigRefused,
    Found,
    NotLeader,
    Persisted,
    Propose,
    Read,
    Received,
    Reconfigure,
    Replica,
    ReplicaEvent,
    Tick,
    Transfer,
)
from p2p.system.ids import Index, Term, VoterId
from tests.unit.p2p.raft.interaction import Cluster, voter

A, B = VoterId("a@1"), VoterId("b@1")


def alone(term: int = 0, last: int = 0, applied: int = 0) -> Replica:
    """A cluster of one voter, with a log of entries of one term."""
    runs = ((Index(1), Term(max(term, 1))),) if last else ()
    start = LogStart(base_config=Config((A,)), last=Index(last), runs=runs)
    return Replica(A, HardState(Term(term), None), start, applied=Index(applied), now=0.0, draw=lambda: 0.0)


def leading(term: int = 0) -> Replica:
    """Returns a sole voter that leads, with its no-op persisted and applied."""
    replica = alone(term)
    replica.step(Tick(), 0.0)
    replica.step(Persisted(1), 0.0)
    replica.step(Persisted(2), 0.0)
    replica.step(Applied(Index(1)), 0.0)
    return replica


# -- one voter, step by step -------------------------------------------------------------------------------------------


def test_candidate_persists_a_new_term_and_its_own_vote() -> None:
    replica = alone(term=4, last=9, applied=9)
    persist, role = replica.step(Tick(), 0.0)
    assert persist == Persist(1, (), HardState(Term(5), A), Index(9))
    assert isinstance(role, RoleChanged)
    assert (role.role, role.term, role.leader) == ("candidate", 5, None)


def test_new_leader_first_appends_a_no_op_of_its_term() -> None:
    replica = alone(term=4, last=9, applied=9)
    replica.step(Tick(), 0.0)
    persist, role = replica.step(Persisted(1), 0.0)
    assert isinstance(persist, Persist)
    assert [(e.index, e.term, e.body) for e in persist.entries] == [(10, 5, b"")]
    assert persist.hard_state is None
    assert role == RoleChanged("leader", Term(5), A, False, "elected")


def test_proposals_are_rejected_before_the_election() -> None:
    replica = alone()
    with pytest.raises(NotLeader):
        replica.step(Propose((b"x",)), 0.0)
    replica.step(Tick(), 0.0)
    with pytest.raises(NotLeader):
        replica.step(Propose((b"x",)), 0.0)
    assert replica.journal.last_index == 0
    replica.step(Persisted(1), 0.0)
    assert replica.step(Propose((b"x",)), 0.0)


def test_no_op_commits_entries_of_earlier_terms() -> None:
    """Raft §5.4.2: entries of earlier terms are never committed by counting, but along with one of this term."""
    replica = alone(term=2, last=8, applied=5)
    assert replica.journal.commit_index == 5
    replica.step(Tick(), 0.0)
    replica.step(Persisted(1), 0.0)
    assert not replica.established
    role, apply = replica.step(Persisted(2), 0.0)
    assert role == RoleChanged("leader", Term(3), A, True, "elected")
    assert apply == Apply(Index(9))


def test_a_proposal_is_applied_only_after_it_is_on_disk() -> None:
    replica = leading()
    (persist,) = replica.step(Propose((b"x", b"y")), 0.0)
    assert isinstance(persist, Persist)
    assert [e.body for e in persist.entries] == [b"x", b"y"]
    assert replica.journal.commit_index == 1
    assert replica.step(Persisted(persist.seq), 0.0) == [Apply(Index(3))]


def test_each_write_carries_the_floor_of_the_committed_entries() -> None:
    """Corruption below the floor is never mistaken for a torn write."""
    replica = leading()
    (first,) = replica.step(Propose((b"x",)), 0.0)
    assert isinstance(first, Persist)
    replica.step(Persisted(first.seq), 0.0)
    (second,) = replica.step(Propose((b"y",)), 0.0)
    assert isinstance(second, Persist)
    assert (first.acked_floor, second.acked_floor) == (1, 2)


def test_one_persisted_event_can_cover_many_writes() -> None:
    replica = leading()
    writes = [replica.step(Propose((b"x",)), 0.0)[0] for _ in range(3)]
    assert isinstance(writes[-1], Persist)
    assert replica.step(Persisted(writes[-1].seq), 0.0) == [Apply(Index(4))]


def test_sole_voter_stays_leader_while_its_disk_hangs() -> None:
    """No other node could lead, so proposals wait and then succeed."""
    replica = leading()
    replica.step(Propose((b"x",)), 0.0)
    (persist,) = replica.step(Propose((b"y",)), 3_600.0)
    assert isinstance(persist, Persist)
    assert replica.step(Persisted(persist.seq), 3_600.0) == [Apply(Index(3))]


def test_sole_voter_serves_a_read_immediately() -> None:
    assert leading().step(Read(7), 0.0) == [ReadReady(7, Index(1))]


def test_founder_leads_without_an_election_timeout() -> None:
    blank = Replica(A, HardState(Term(0), None), LogStart(), applied=Index(0), now=0.0, draw=lambda: 0.0)
    assert blank.next_deadline() is None
    blank.step(Found(Config((A,))), 5.0)
    assert blank.next_deadline() == 5.0
    blank.step(Tick(), 5.0)
    blank.step(Persisted(1), 5.0)
    assert blank.leader == A


def test_a_store_in_no_configuration_waits_for_a_leader() -> None:
    blank = Replica(A, HardState(Term(0), None), LogStart(), applied=Index(0), now=0.0, draw=lambda: 0.0)
    assert blank.next_deadline() is None
    assert blank.step(Tick(), 99.0) == []
    assert blank.role == "follower"


# -- rejected commands -------------------------------------------------------------------------------------------------


def members(voters: str, learners: str = "") -> Config:
    return Config(tuple(map(voter, voters.split())), tuple(map(voter, learners.split())))


REJECTED: dict[str, tuple[str, ReplicaEvent, type[Exception]]] = {
    "a proposal to a follower": ("n1", Propose((b"x",)), NotLeader),
    "a reconfiguration on a follower": ("n1", Reconfigure(members("n1 n2")), NotLeader),
    "a transfer on a follower": ("n1", Transfer(voter("n2")), NotLeader),
    "no voters at all": ("n3", Reconfigure(members("")), ConfigRefused),
    "two voters less": ("n3", Reconfigure(members("n3", "n4")), ConfigRefused),
    "a voter that was no learner": ("n3", Reconfigure(members("n1 n2 n3 n9", "n4")), ConfigRefused),
    "a voter that is a learner too": ("n3", Reconfigure(members("n1 n2 n3", "n3 n4")), ConfigRefused),
    "a transfer to the leader itself": ("n3", Transfer(voter("n3")), ConfigRefused),
    "a transfer to a learner": ("n3", Transfer(voter("n4")), ConfigRefused),
    "a transfer to a non-member": ("n3", Transfer(voter("n9")), ConfigRefused),
}


def everything(replica: Replica) -> dict[str, Any]:
    """Returns a comparable copy of a replica's state."""
    parts = copy.deepcopy({k: v for k, v in vars(replica).items() if k not in ("journal", "election")})
    parts |= {f"journal.{k}": copy.deepcopy(v) for k, v in vars(replica.journal).items() if k != "log"}
    parts |= {f"log.{k}": copy.deepcopy(v) for k, v in vars(replica.journal.log).items()}
    parts |= {f"election.{k}": copy.deepcopy(v) for k, v in vars(replica.election).items() if k != "_draw"}
    return parts


@pytest.mark.parametrize(("node", "order", "refusal"), REJECTED.values(), ids=REJECTED)
def test_rejected_command_changes_nothing(node: str, order: ReplicaEvent, refusal: type[Exception]) -> None:
    cluster = Cluster(3, learners=1)
    cluster.elect("n3")
    cluster.run_to(cluster.now + 0.5)
    before = everything(cluster.nodes[node].replica)
    with pytest.raises(refusal):
        cluster.step(node, order)
    assert everything(cluster.nodes[node].replica) == before


def test_effects_of_a_timeout_in_a_rejected_step_come_with_the_next_step() -> None:
    """The proposal arrives just after the leader's quorum has timed out."""
    cluster = Cluster(3)
    cluster.elect("n3")
    replica = cluster.nodes["n3"].replica
    replica.step(Read(7), cluster.now)
    with pytest.raises(NotLeader):
        replica.step(Propose((b"x",)), cluster.now + 9)
    effects = replica.step(Tick(), cluster.now + 9)
    assert ReadFailed(7) in effects
    assert any(isinstance(effect, RoleChanged) and effect.role == "follower" for effect in effects)


def test_reconfiguring_to_the_current_voters_is_a_no_op() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    assert cluster.step("n3", Reconfigure(members("n3 n1 n2"))) == []


def test_pending_reads_are_bounded() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    replica = cluster.nodes["n3"].replica
    for context in range(MAX_READS):
        assert ReadFailed(context) not in replica.step(Read(context), cluster.now)
    assert ReadFailed(MAX_READS) in replica.step(Read(MAX_READS), cluster.now)


# -- unexpected messages -----------------------------------------------------------------------------------------------

UNEXPECTED = {
    "a vote that was not asked for": VoteReply(Term(1), True, ""),
    "an acknowledgement to one that does not lead": AppendReply(
        Term(1), True, Index(9), Term(0), Index(0), Index(9), 1, 0, True
    ),
    "TimeoutNow from a non-leader": TimeoutNow(Term(1), Index(1)),
    "an append of a second leader of this term": Append(Term(1), Index(0), Term(0), (), Index(1), 1, ()),
}


@pytest.mark.parametrize("message", UNEXPECTED.values(), ids=UNEXPECTED)
def test_unexpected_message_changes_nothing(message: Any) -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    replica = cluster.nodes["n1"].replica
    before = everything(replica)
    before.pop("dropped")
    assert cluster.step("n1", Received(voter("n2"), message)) == []
    after = everything(replica)
    after.pop("dropped")
    assert after == before


def test_append_from_a_second_leader_of_the_term_is_dropped_and_counted() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    assert cluster.step("n3", Received(voter("n2"), Append(Term(1), Index(0), Term(0), (), Index(0), 1, ()))) == []
    assert cluster.nodes["n3"].replica.dropped == 1
    assert cluster.nodes["n3"].replica.role == "leader"


def test_reply_to_an_unsent_round_is_ignored() -> None:
    """Counting a future round would keep a leader in place that has no followers."""
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.step("n3", Propose((b"x",)))
    cluster.sync("n3")
    replica = cluster.nodes["n3"].replica
    ahead = AppendReply(Term(1), True, Index(2), Term(0), Index(0), Index(2), replica._round + 1, 0, True)
    cluster.receive("n3", "n1", ahead)
    assert replica.journal.commit_index == 1
    cluster.receive("n3", "n1", ahead._replace(round=replica._round))
    assert replica.journal.commit_index == 2


def test_reply_from_an_earlier_term_is_ignored() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    cluster.crash("n3")
    cluster.restart("n3")
    cluster.elect("n3")
    cluster.step("n3", Propose((b"x",)))
    cluster.sync("n3")
    replica = cluster.nodes["n3"].replica
    old = AppendReply(Term(1), True, Index(3), Term(0), Index(0), Index(3), replica._round, 0, True)
    cluster.receive("n3", "n1", old)
    assert replica.journal.commit_index == 2


def test_message_with_a_later_term_deposes_the_leader() -> None:
    for message in [
        VoteReply(Term(9), False, "term"),
        AppendReply(Term(9), False, Index(0), Term(0), Index(0), Index(0), 0, 0, False),
        Append(Term(9), Index(0), Term(0), (), Index(0), 1, ()),
        Vote(Term(9), Index(9), Term(8), True),
    ]:
        cluster = Cluster(3)
        cluster.elect("n3")
        effects = cluster.step("n3", Received(voter("n1"), message))
        replica = cluster.nodes["n3"].replica
        assert (replica.role, replica.term) == ("follower", 9)
        assert any(isinstance(e, Persist) and e.hard_state and e.hard_state.term == 9 for e in effects)


def test_pre_vote_with_a_later_term_does_not_depose_the_leader() -> None:
    cluster = Cluster(3)
    cluster.elect("n3")
    ask = PreVote(Term(8), Term(9), Index(9), Term(8), 9)
    for name in ("n1", "n3"):
        (reply,) = cluster.step(name, Received(voter("n2"), ask))
        assert isinstance(reply, Send)
        assert reply.message[2:] == (False, "lease")
        assert cluster.nodes[name].replica.term == 1


# -- model of a sole voter ---------------------------------------------------------------------------------------------


class OneVoter(RuleBasedStateMachine):
    """A voter that appends, syncs, applies and restarts with what its disk holds."""

    @initialize()
    def begin(self) -> None:
        self.hard = HardState(Term(0), None)
        self.runs: list[tuple[Index, Term]] = []
        self.disk_last = self.applied = self.acked = 0
        self.now = 0.0
        self.restart()

    @rule()
    def restart(self) -> None:
        start = LogStart(base_config=Config((A,)), last=Index(self.disk_last), runs=tuple(self.runs))
        self.voter = Replica(
            A, self.hard, start, applied=Index(self.applied), now=self.now, draw=lambda: 0.0, timers=Timers()
        )
        assert self.voter.term == self.hard.term
        self.pending: list[Persist] = []
        self.take(self.voter.step(Tick(), self.now))

    def take(self, effects: list[Any]) -> None:
        for effect in effects:
            if isinstance(effect, Persist):
                self.pending.append(effect)
            elif isinstance(effect, Apply):
                assert effect.upto <= self.disk_last
                self.acked = effect.upto

    @precondition(lambda self: self.voter.role == "leader")
    @rule(n=st.integers(1, 3))
    def propose(self, n: int) -> None:
        self.take(self.voter.step(Propose((b"x",) * n), self.now))

    @precondition(lambda self: self.pending)
    @rule()
    def sync(self) -> None:
        write = self.pending.pop(0)
        assert write.acked_floor <= self.disk_last
        assert write.truncate is None
        if write.hard_state is not None:
            assert write.hard_state.term > self.hard.term
            self.hard = write.hard_state
        for entry in write.entries:
            assert entry.index == self.disk_last + 1
            assert entry.term == self.hard.term
            if not self.runs or self.runs[-1][1] != entry.term:
                self.runs.append((entry.index, entry.term))
            self.disk_last = entry.index
        self.take(self.voter.step(Persisted(write.seq), self.now))

    @precondition(lambda self: self.acked > self.applied)
    @rule()
    def apply(self) -> None:
        if self.voter.journal.commit_index >= self.acked:
            self.applied = self.acked
            self.voter.step(Applied(Index(self.applied)), self.now)

    @rule(more=st.sampled_from([0.01, 0.1, 2.0]))
    def wait(self, more: float) -> None:
        self.now += more
        self.take(self.voter.step(Tick(), self.now))

    @invariant()
    def holds(self) -> None:
        if hasattr(self, "voter"):
            self.voter.check_invariants()
            assert self.voter.journal.commit_index <= self.disk_last


TestOneVoter = OneVoter.TestCase
