"""The Raft state machine of one voter, and the only owner of its term (after etcd-io/raft's ``raft.go``).

`step(event, now)` updates the voter and returns effects. `now` is monotonic seconds including suspend, and a `Tick` is
due whenever `next_deadline()` has passed. A message that depends on a write is withheld until `Persisted`.
docs/internals/consensus.md lists the failure cases and the rules that handle them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from p2p.raft.effects import (
    COMMAND,
    CONFIG,
    NO_MARK,
    Apply,
    Config,
    Effect,
    Entry,
    Fetch,
    HardState,
    Install,
    OfferSnapshot,
    Persist,
    ReadFailed,
    ReadReady,
    RoleChanged,
    Send,
    SnapshotMeta,
    StateDigest,
)
from p2p.raft.election.core import ElectionCore
from p2p.raft.election.distance import Distances, FarLeader
from p2p.raft.election.impairment import BEHIND, IMPAIRED_PRIORITY, SHORT_OF_SPACE, ApplyBacklog
from p2p.raft.election.rank import SITE_SECONDS, Timers
from p2p.raft.journal.core import Conflict, JournalCore
from p2p.raft.journal.log import LogStart
from p2p.raft.journal.progress import BATCH_BYTES, BATCH_ENTRIES, SNAPSHOT, Progress
from p2p.raft.messages import (
    Append,
    AppendReply,
    Message,
    PreVote,
    PreVoteReply,
    SnapshotOffer,
    TimeoutNow,
    Vote,
    VoteReply,
)
from p2p.raft.quorum import majority
from p2p.system.ids import Index, Term, VoterId, node_of

FOLLOWER, CANDIDATE, LEADER = "follower", "candidate", "leader"
MAX_READS = 10_000
CLOSE_ENTRIES = 64  # the maximum lag of a voter that can be a successor, be promoted or take over leadership
MARKS = 8  # digests that are kept, for comparison with followers that are behind or ahead
BEATS_ALONE = 4  # a leader without followers ticks this many times less often
REMOVAL_NOTICE_SECONDS = 2.0  # how long a removed voter still gets the log, to learn of its removal


# -- events ----------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Tick:
    """Time has passed."""


@dataclass(frozen=True, slots=True)
class Received:
    """A message from an authenticated voter. `came` is its arrival time if it then waited in the inbox."""

    sender: VoterId
    message: Message
    came: float | None = None


@dataclass(frozen=True, slots=True)
class Propose:
    """Append these bodies, in order. Raises NotLeader."""

    bodies: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Persisted:
    """This node's disk holds every write up to number `seq`."""

    seq: int


@dataclass(frozen=True, slots=True)
class Applied:
    """The state machine has applied everything up to `upto`; its newest digest, if it has one."""

    upto: Index
    mark: StateDigest = NO_MARK


@dataclass(frozen=True, slots=True)
class Fetched:
    """The entries that `Fetch` asked for."""

    to: VoterId
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class SnapshotOffered:
    """The snapshot that `OfferSnapshot` asked for."""

    to: VoterId
    snapshot: SnapshotMeta


@dataclass(frozen=True, slots=True)
class Installed:
    """The snapshot from `source` has replaced the state, and the log starts after it."""

    source: VoterId
    snapshot: SnapshotMeta


@dataclass(frozen=True, slots=True)
class InstallFailed:
    """The snapshot could not be fetched or did not verify; it will be offered again."""


@dataclass(frozen=True, slots=True)
class Compacted:
    """The store has deleted the entries up to `upto`."""

    upto: Index


@dataclass(frozen=True, slots=True)
class Read:
    """Request a linearizable read. Completed by ReadReady or ReadFailed."""

    context: int


@dataclass(frozen=True, slots=True)
class Reconfigure:
    """Append this configuration. Raises NotLeader or ConfigRefused."""

    config: Config


@dataclass(frozen=True, slots=True)
class Transfer:
    """Hand the leadership over to `to`. Raises NotLeader or ConfigRefused."""

    to: VoterId


@dataclass(frozen=True, slots=True)
class SetFitness:
    """Set the election priority, and the reason why this node must not lead ("" if it may)."""

    priority: int
    why: str = ""


@dataclass(frozen=True, slots=True)
class SetDiskLow:
    """Set whether this node has too little disk space to accept submissions."""

    is_low: bool


@dataclass(frozen=True, slots=True)
class Measured:
    """The current round trips between the voters and learners. Expected about once a second."""

    distances: Distances
    spot: frozenset[VoterId] = frozenset()  # a long-lived leader does not hand over to these, however near they are


@dataclass(frozen=True, slots=True)
class NotifyRemoved:
    """Replicate briefly to a former voter that missed its removal. Ignored if `voter` is in the configuration.

    If it has campaigned in a later term, its rejection ends this leader's term once.
    """

    voter: VoterId


@dataclass(frozen=True, slots=True)
class Found:
    """This blank store is now the first voter of a new cluster with this configuration, which is on disk already."""

    config: Config


@dataclass(frozen=True, slots=True)
class Unreachable:
    """The connection to `voter` broke, so messages in flight are probably lost."""

    voter: VoterId


ReplicaEvent = (
    Tick
    | Received
    | Propose
    | Persisted
    | Applied
    | Fetched
    | SnapshotOffered
    | Installed
    | InstallFailed
    | Compacted
    | Read
    | Reconfigure
    | Transfer
    | SetFitness
    | SetDiskLow
    | Measured
    | Found
    | Unreachable
    | NotifyRemoved
)


class NotLeader(Exception):
    """This node does not lead, so it cannot append. Nothing was done."""


class ConfigRefused(Exception):
    """The change of voters is not allowed now; the message says why. Nothing was done."""


# -- state between steps -----------------------------------------------------------------------------------------------


class _PendingReply(NamedTuple):
    """A reply that is sent once write number `seq` is durable. A candidate's vote for itself waits here too."""

    seq: int
    to: VoterId
    term: Term
    reply: VoteReply | None  # None: the acknowledgement of an Append, which is made from `round` when it is due
    round: int = 0


class _WaitingRead(NamedTuple):
    context: int
    index: Index  # type: ignore[assignment]  # hides tuple.index, which is unused
    after_round: int  # a majority must acknowledge a message of a later round than this


@dataclass(slots=True)
class _Handover:
    to: VoterId
    deadline: float
    sent: bool = False  # `to` was asked to campaign
    why: str = ""  # reported when this leader steps down


@dataclass(slots=True)
class _LeaderState:
    """The state that only a leader has (Raft, Figure 2)."""

    progress: dict[VoterId, Progress]
    next_heartbeat: float
    reads: deque[_WaitingRead] = field(default_factory=deque)
    reads_sent_after: int = 0  # the newest heartbeats for the waiting reads were sent after this round
    handover: _Handover | None = None
    established: bool = False
    adapt_timeout_at: float = 0.0
    has_adapted: bool = False  # the election timeout follows the response times of this term
    answers_at_once: bool = False  # all followers have responded quickly lately
    quorum_contact: float = float("-inf")  # send time of the newest round that a majority acknowledged


def can_wait(message: Message) -> bool:
    """Whether a `Replica.calm` leader can leave this message unread until its next heartbeat."""
    return isinstance(message, AppendReply) and message.ok


class Replica:
    """One voter (or learner, or a store that is neither yet). `step` is the only way to change it."""

    def __init__(
        self,
        me: VoterId,
        hard_state: HardState,
        start: LogStart,
        *,
        applied: Index,
        now: float,
        draw: Callable[[], float],
        timers: Timers | None = None,
        priority: int = 0,
    ) -> None:
        self.me = me
        self.term = hard_state.term
        self.voted_for = hard_state.voted_for
        self.role = FOLLOWER
        self.leader: VoterId | None = None
        self._configured_timers = timers or Timers()
        self.timers = self._configured_timers
        self._distances = Distances({})
        self._far_leader = FarLeader()
        self.far_successors: frozenset[VoterId] = frozenset()  # they come last among voters of equal priority
        self.journal = JournalCore(me, start, applied=applied)
        if self.journal.log.last_term > self.term:  # a crash came between a snapshot installation and its term's write
            self.term, self.voted_for = self.journal.log.last_term, None
        self.election = ElectionCore(me, self.timers, draw, now)
        self.election.priority = priority
        self.unfit = ""  # why this node must not lead, from `SetFitness`
        self._is_disk_low = False
        self._backlog = ApplyBacklog()
        self.why = "started"
        self.installing: SnapshotMeta | None = None
        self._leader_state: _LeaderState | None = None
        self._out: list[Effect] = []
        self._pending_replies: deque[_PendingReply] = deque()
        self._dirty = False  # term or vote changed and not yet written
        self._term_seq = self._synced = 0  # the write that carries the newest of them; the newest durable write
        self._transfer_requested = False  # this node campaigns because the leader asked it to
        self._round = 0
        self._apply_requested = applied  # `upto` of the newest Apply
        self._reported: tuple[str, Term, VoterId | None, bool] = (FOLLOWER, self.term, None, False)  # by RoleChanged
        self.marks: deque[StateDigest] = deque((NO_MARK,), maxlen=MARKS)
        self.dropped = 0  # count of invalid peer messages
        self.confirmed = float("-inf")  # last majority contact as leader; set when stepping down
        # Counts since startup: campaigns started, won and lost, and leaderships lost.
        self.elections = {"started": 0, "won": 0, "lost": 0, "deposed": 0}
        self.election.impaired = self._impairment(now)
        if self.config.voters == (me,):
            self.election.deadline = now  # there is no other voter to wait for
        else:
            self.election.restart_timer(now, self.config.voters)

    # -- stepping ------------------------------------------------------------------------------------------------------

    def step(self, event: ReplicaEvent, now: float) -> list[Effect]:
        """Handles one event and returns the effects in order.

        Raises NotLeader or ConfigRefused for a rejected command. The next step then returns any pending effects.
        """
        # A reply that waited in the inbox proves contact at the moment it arrived, so leadership is checked as of then.
        arrived_at = event.came if isinstance(event, Received) and event.came is not None else now
        self._check_leadership(arrived_at)
        self.election.impaired = self._impairment(now)
        match event:
            case Received(sender, AppendReply() as reply):
                self._on_append_reply(sender, reply, now, arrived_at)
            case Received(sender, message):
                self._on_message(sender, message, now)
            case Persisted(seq):
                self._on_persisted(seq, now)
            case Propose(bodies):
                self._on_propose(bodies, now)
            case Applied(upto, mark):
                self.journal.applied(upto)
                self._backlog.applied(upto)
                if mark.index > self.marks[-1].index:
                    self.marks.append(mark)
            case Tick():
                self._on_tick(now)
            case Fetched(to, entries):
                self._on_fetched(to, entries, now)
            case Read(context):
                self._on_read(context, now)
            case SnapshotOffered(to, snapshot):
                self._on_snapshot_offered(to, snapshot, now)
            case Installed(source, snapshot):
                self._on_installed(source, snapshot, now)
            case InstallFailed():
                self.installing = None
            case Compacted(upto):
                self.journal.log.compact(upto)
            case Reconfigure(config):
                self._on_reconfigure(config, now)
            case Transfer(to):
                self._on_transfer(to, now)
            case SetFitness(priority, why):
                self.election.priority, self.unfit = priority, why
                if why and self.role != FOLLOWER:
                    self._step_down(now, why)
            case SetDiskLow(is_low):
                self._is_disk_low = is_low
            case Measured(distances, spot):
                self._distances = distances
                self._apply_distances()
                self._hand_over_to_nearer(spot, now)
            case NotifyRemoved(voter):
                self._notify_removed(voter, now)
            case Found(config):
                self.journal.log.found(config)
                self.election.deadline = now
            case Unreachable(voter):
                p = self._leader_state.progress.get(voter) if self._leader_state is not None else None
                if p is not None and p.state != SNAPSHOT:
                    p.lost()
        return self._finish(now)

    def _finish(self, now: float) -> list[Effect]:
        if self._dirty:
            self._persist((), None, now)
        status = (self.role, self.term, self.leader, self.established)
        if status != self._reported:
            self._reported = status
            self._out.append(RoleChanged(self.role, self.term, self.leader, self.established, self.why))
        upto = min(self.journal.commit_index, self.journal.stable_index)
        if upto > self._apply_requested and self.installing is None:
            self._apply_requested = upto
            self._backlog.requested(upto, now)
            self._out.append(Apply(upto))
        out, self._out = self._out, []
        return out

    @property
    def config(self) -> Config:
        return self.journal.log.config

    @property
    def established(self) -> bool:
        """This node leads and has committed an entry of its term, so it knows everything that was ever acknowledged."""
        return self._leader_state is not None and self._leader_state.established

    @property
    def progress(self) -> dict[VoterId, Progress]:
        """What a leader knows of its followers; empty on other nodes. Read-only."""
        return self._leader_state.progress if self._leader_state is not None else {}

    @property
    def calm(self) -> bool:
        """Whether this node leads and all followers are caught up, so that acks can wait for the next heartbeat."""
        state, last = self._leader_state, self.journal.last_index
        if state is None or state.reads or state.handover is not None:
            return False
        return all(p.match == last for p in state.progress.values())

    @property
    def transferring(self) -> bool:
        return self._leader_state is not None and self._leader_state.handover is not None

    def followed_at(self, now: float) -> float:
        """When a majority was last known to follow this node. A sole voter is always followed."""
        if self._leader_state is None:
            return self.confirmed
        return float("inf") if self.config.voters == (self.me,) else self._quorum_contact(now)

    def next_deadline(self) -> float | None:
        """When the next Tick is due, or None."""
        if self._leader_state is not None:
            return self._leader_state.next_heartbeat
        return self.election.deadline if self._may_campaign() or self.leader is not None else None

    def _may_campaign(self) -> bool:
        """Whether this node is a voter, or its removal is uncommitted and others may need its log (Ongaro §4.2.2)."""
        log = self.journal.log
        if self.me in log.config.voters:
            return True
        open_change = log.config_index > self.journal.commit_index
        return open_change and self.me in log.config_at(Index(log.config_index - 1)).voters

    # -- time --------------------------------------------------------------------------------------------------

    def _check_leadership(self, now: float) -> None:
        """Steps down if the disk hangs or a majority has been silent for an election timeout.

        This runs first in every step, so a leader that was frozen sends nothing more. A sole voter never steps down,
        because no other node could replace it.
        """
        if self._leader_state is None or self.config.voters == (self.me,):
            return
        began = self.journal.write_began
        if began is not None and now - began >= self.timers.disk_stall + self.election.extra_seconds:
            self._step_down_slow(now, "its disk does not answer")
        elif now - self._leader_state.quorum_contact >= self.election.timeout:
            # The cached time is never too late, so it is recomputed only here.
            self._leader_state.quorum_contact = self._quorum_contact(now)
            if now - self._leader_state.quorum_contact >= self.election.timeout:
                self._step_down_slow(now, "a majority does not answer")

    def _step_down_slow(self, now: float, why: str) -> None:
        """Doubles the election timeout if the term ended before it could be adapted, as every term would on overloaded
        machines. The next message from a leader replaces it."""
        assert self._leader_state is not None
        has_adapted = self._leader_state.has_adapted
        self._step_down(now, why)
        if not has_adapted:
            self.election.set_timeout(2 * self.election.timeout)

    def _quorum_contact(self, now: float) -> float:
        """The send time of the newest round that a majority, including this node, has acknowledged."""
        assert self._leader_state is not None
        voters = self.config.voters
        contacts = sorted(
            (p.contact if (p := self._leader_state.progress.get(v)) is not None else now for v in voters), reverse=True
        )
        return contacts[majority(len(voters)) - 1]

    @property
    def _is_far(self) -> bool:
        return self.timers is not self._configured_timers

    def _apply_distances(self) -> None:
        voters = self.config.voters
        self.timers = self._configured_timers.across(self._distances.after_one_failure(self.me, voters))
        self.election.set_timers(self.timers)
        self.far_successors = frozenset(self._distances.far_successors(self.me, voters))

    def _fit(self, now: float) -> bool:
        began = self.journal.write_began
        stalled = began is not None and now - began >= self.timers.disk_stall
        return not self.unfit and not stalled and self.installing is None

    def _impairment(self, now: float) -> str:
        """Why this node would serve badly as the leader, or "". The backlog of a leader that serves is only load."""
        journal = self.journal
        serves = self._leader_state is not None and journal.applied_index >= journal.term_start
        if not serves and self._backlog.is_long(journal.last_index - journal.applied_index, now):
            return BEHIND
        return SHORT_OF_SPACE if self._is_disk_low else ""

    def _on_tick(self, now: float) -> None:
        if self._leader_state is not None:
            if now >= self._leader_state.next_heartbeat:
                self._heartbeat(now)
        elif now >= self.election.deadline and (
            self.config.voters == (self.me,) or not self.election.extend_after_pause(now)
        ):
            if self._may_campaign() and self._fit(now):
                self._start_pre_vote(now)
            else:
                self._forget_leader()
                self.election.restart_timer(now, self.config.voters)

    # -- campaigning ---------------------------------------------------------------------------------------------------

    def _start_pre_vote(self, now: float) -> None:
        """Requests pre-votes. They change no term, so a partitioned voter disrupts nothing when it returns."""
        if self.role == CANDIDATE:
            self.role = FOLLOWER
            self.elections["lost"] += 1
        self._forget_leader()
        voters = self.config.voters
        ballot = self.election.open_ballot(Term(self.term + 1), voters, now, real=False)
        ballot.count(self.me, True)
        if ballot.won:
            self._campaign(now, transfer=False)
            return
        last_term, last_index = self.journal.last
        request = PreVote(self.term, ballot.term, last_index, last_term, self.election.announced_priority)
        for voter in voters:
            if voter != self.me:
                self._out.append(Send(voter, request))

    def _forget_leader(self) -> None:
        if self.leader is not None:
            self.leader, self.why = None, "the leader was not heard for an election timeout"

    def _campaign(self, now: float, *, transfer: bool) -> None:
        """Starts a new term and votes for itself, persisting both before it requests votes (Raft §5.2)."""
        self.elections["lost"] += self.role == CANDIDATE
        self.elections["started"] += 1
        self.role, self.leader = CANDIDATE, None
        self._set_term(Term(self.term + 1), self.me)
        voters = self.config.voters
        self.election.open_ballot(self.term, voters, now, real=True)
        self._transfer_requested = transfer
        seq = self._persist((), None, now)
        self._pending_replies.append(_PendingReply(seq, self.me, self.term, VoteReply(self.term, True, "voted")))

    def _on_own_vote_durable(self, now: float) -> None:
        ballot = self.election.ballot
        if self.role != CANDIDATE or ballot is None or not ballot.real or ballot.term != self.term:
            return
        ballot.count(self.me, True)
        if ballot.won:
            self._become_leader(now)
            return
        self.election.asked(now)
        last_term, last_index = self.journal.last
        request = Vote(self.term, last_index, last_term, self._transfer_requested)
        for voter in ballot.voters:
            if voter != self.me:
                self._out.append(Send(voter, request))

    def _become_leader(self, now: float) -> None:
        """Appends a no-op, whose commit also commits the entries of earlier terms (§5.4.2)."""
        self.elections["won"] += 1
        self.role, self.leader, self.why = LEADER, self.me, "elected"
        self.election.ballot = None
        self.election.note_leader(now, self.term)
        journal = self.journal
        journal.term_start = Index(journal.last_index + 1)
        self._leader_state = _LeaderState({}, now)
        self._far_leader.begin_term(self.config.voters, transferred=self._transfer_requested)
        self._append((b"",), COMMAND, now)
        self._match_progress_to_config(now)
        self._heartbeat(now)

    def _step_down(self, now: float, why: str) -> None:
        """Becomes a follower without a leader; the term stays."""
        self.elections["lost"] += self.role == CANDIDATE
        if self._leader_state is not None:
            self.elections["deposed"] += 1
            self.confirmed = self._quorum_contact(now)
            for read in self._leader_state.reads:
                self._out.append(ReadFailed(read.context))
            self._leader_state = None
        self.role, self.leader, self.why = FOLLOWER, None, why
        self.election.ballot = None
        self.journal.verified = self.journal.commit_index
        self.election.restart_timer(now, self.config.voters)

    def _set_term(self, term: Term, voted_for: VoterId | None) -> None:
        assert term > self.term or (term == self.term and self.voted_for in (None, voted_for))
        if term > self.term:
            self.journal.verified = self.journal.commit_index  # the log was compared with an earlier leader's only
        self.term, self.voted_for = term, voted_for
        self._dirty = True

    def _follow(self, term: Term, leader: VoterId | None, now: float, why: str) -> None:
        """Adopts a later term, or the leader of this one."""
        if self._leader_state is not None and self._leader_state.handover is not None:
            why = self._leader_state.handover.why or why
        if self._leader_state is not None or self.role == CANDIDATE:
            self._step_down(now, why)
        if term > self.term:
            self._set_term(term, None)
            self.election.ballot = None
            self.leader, self.why = None, why
        if leader is not None and leader != self.leader:
            self.leader, self.why = leader, why
            self.election.note_leader(now, term)

    # -- writing -----------------------------------------------------------------------------------------------

    def _persist(self, entries: tuple[Entry, ...], truncate: Index | None, now: float) -> int:
        hard_state = HardState(self.term, self.voted_for) if self._dirty else None
        seq = self.journal.write(now)
        if self._dirty:
            self._dirty, self._term_seq = False, seq
        self._out.append(Persist(seq, entries, hard_state, self.journal.commit_index, truncate))
        return seq

    def _on_persisted(self, seq: int, now: float) -> None:
        self.journal.written(seq)
        self._synced = seq
        while self._pending_replies and self._pending_replies[0].seq <= seq:
            pending = self._pending_replies.popleft()
            if pending.to == self.me:
                if pending.term == self.term:  # an earlier candidacy's vote says nothing about this one's
                    self._on_own_vote_durable(now)
            elif pending.reply is not None:
                self._out.append(Send(pending.to, pending.reply))
            elif pending.term == self.term:
                self._out.append(Send(pending.to, self._acknowledgement(pending.round, now)))
        if self._leader_state is not None:
            self._try_commit(now)

    # -- messages ----------------------------------------------------------------------------------------------

    def _on_message(self, sender: VoterId, message: Message, now: float) -> None:
        match message:
            case Append():
                self._on_append(sender, message, now)
            case PreVote():
                self._on_pre_vote(sender, message, now)
            case PreVoteReply():
                self._on_pre_vote_reply(sender, message, now)
            case Vote():
                self._on_vote(sender, message, now)
            case VoteReply():
                self._on_vote_reply(sender, message, now)
            case SnapshotOffer():
                self._on_snapshot_offer(sender, message, now)
            case TimeoutNow():
                self._on_timeout_now(sender, message, now)

    def _on_pre_vote(self, sender: VoterId, request: PreVote, now: float) -> None:
        fit = self._fit(now) and self.me in self.config.voters
        leads = self._leader_state is not None
        why = (
            "lease"
            if leads and request.next_term > self.term
            else self.election.judge(sender, request, term=self.term, last=self.journal.last, now=now, fit=fit)
        )
        self._out.append(Send(sender, PreVoteReply(self.term, request.next_term, not why, why)))
        if why == "higher" and self.role != CANDIDATE:
            self._start_pre_vote(now)  # this voter has the higher priority, so it campaigns itself
        elif why == "log" and fit:
            self.election.shorten_wait(now)
        elif not why and self.election.ballot is None:
            self.election.deadline = max(self.election.deadline, now + self.timers.rank_delay)

    def _on_pre_vote_reply(self, sender: VoterId, reply: PreVoteReply, now: float) -> None:
        if reply.term > self.term:
            self._follow(reply.term, None, now, "a later term exists")
            return
        ballot = self.election.ballot
        if ballot is None or ballot.real or reply.next_term != ballot.term or self._leader_state is not None:
            return
        ballot.count(sender, reply.granted, reply.reason)
        if ballot.won:
            if self._fit(now):
                self._campaign(now, transfer=False)
        elif reply.reason == "higher" and not reply.granted:
            self.election.yield_to_higher(now)

    def _on_vote(self, sender: VoterId, request: Vote, now: float) -> None:
        if request.term < self.term:
            self._out.append(Send(sender, VoteReply(self.term, False, "term")))
            return
        leader_lives = self._leader_state is not None or self.election.in_lease(now)
        if not request.transfer and request.term > self.term and leader_lives:
            # Keep the term too: a candidate that cannot hear the leader must not depose it (§4.2.3).
            self._out.append(Send(sender, VoteReply(self.term, False, "lease")))
            return
        if request.term > self.term:
            self._follow(request.term, None, now, f"{sender} stands for election")
        behind = (request.last_term, request.last_index) < self.journal.last
        granted = not behind and self.voted_for in (None, sender) and self._leader_state is None
        if granted:
            if self.voted_for is None:
                self._set_term(self.term, sender)
            self.election.ballot = None
            self.election.restart_timer(now, self.config.voters)
        reply = VoteReply(self.term, granted, "log" if behind else "" if granted else "voted")
        if self._dirty:
            self._pending_replies.append(_PendingReply(self._persist((), None, now), sender, self.term, reply))
        elif self.journal.write_began is not None:
            # The same vote was given before, and may still be on its way to the disk.
            self._pending_replies.append(_PendingReply(self._persist((), None, now), sender, self.term, reply))
        else:
            self._out.append(Send(sender, reply))

    def _on_vote_reply(self, sender: VoterId, reply: VoteReply, now: float) -> None:
        if reply.term > self.term:
            self._follow(reply.term, None, now, "a later term exists")
            return
        ballot = self.election.ballot
        if self.role != CANDIDATE or ballot is None or not ballot.real or reply.term != ballot.term:
            return
        ballot.count(sender, reply.granted, reply.reason)
        if ballot.won:
            self.election.note_win(now)
            self._become_leader(now)

    # -- following ---------------------------------------------------------------------------------------------

    def _accept_leader(self, sender: VoterId, term: Term, now: float) -> bool:
        """Whether the sender leads this voter's term; adopts the term and the leader if so."""
        if term < self.term:
            reply = AppendReply(
                self.term, False, Index(0), Term(0), Index(0), Index(0), 0, self.election.announced_priority, False
            )
            self._out.append(Send(sender, reply))
            return False
        if self._leader_state is not None and term == self.term:
            self.dropped += 1  # a term cannot have two leaders
            return False
        if term > self.term or self.role != FOLLOWER or self.leader != sender:
            if term == self.term and self.leader not in (None, sender):
                self.dropped += 1
                return False
            self._follow(term, sender, now, f"{sender} leads")
        return True

    def _on_append(self, sender: VoterId, message: Append, now: float) -> None:
        if not _configs_can_be_read(message):
            self.dropped += 1
            return
        if not self._accept_leader(sender, message.term, now):
            return
        self.election.leader_heard(now, message.heirs, self.config.voters, message.timeout_ms / 1000)
        if self.installing is not None:
            self._acknowledge(sender, message.round, now)
            return
        outcome = self.journal.accept(message.prev_index, message.prev_term, message.entries)
        if isinstance(outcome, Conflict):
            reply = self._acknowledgement(message.round, now)._replace(
                ok=False, match=Index(0), conflict_term=outcome.term, conflict_first=outcome.first
            )
            self._out.append(Send(sender, reply))
            return
        self.journal.commit_upto(message.commit)
        if outcome.entries or outcome.truncate is not None:
            seq = self._persist(outcome.entries, outcome.truncate, now)
            self._defer_reply(_PendingReply(seq, sender, self.term, None, message.round))
        else:
            self._acknowledge(sender, message.round, now)

    def _acknowledge(self, to: VoterId, round: int, now: float) -> None:
        """Acknowledges once the term is durable, or a crash could let an older leader truncate acked entries."""
        if self._dirty:
            self._persist((), None, now)
        if self._term_seq > self._synced:
            self._defer_reply(_PendingReply(self._term_seq, to, self.term, None, round))
        else:
            self._out.append(Send(to, self._acknowledgement(round, now)))

    def _defer_reply(self, pending: _PendingReply) -> None:
        """Holds a reply until its write is durable. Only the last of several acks for one write is kept."""
        if self._pending_replies and pending.reply is None:
            before = self._pending_replies[-1]
            if before.reply is None and (before.to, before.term, before.seq) == (pending.to, pending.term, pending.seq):
                self._pending_replies.pop()
        self._pending_replies.append(pending)

    def _acknowledgement(self, round: int, now: float) -> AppendReply:
        journal = self.journal
        match = min(journal.verified, journal.stable_index)
        ready = self._fit(now)
        return AppendReply(
            self.term,
            True,
            match,
            Term(0),
            Index(0),
            journal.last_index,
            round,
            self.election.announced_priority,
            ready,
            *self.marks[-1],
        )

    def _on_snapshot_offer(self, sender: VoterId, offer: SnapshotOffer, now: float) -> None:
        if not self._accept_leader(sender, offer.term, now):
            return
        self.election.leader_heard(now, self.election.heirs, self.config.voters, self.election.timeout)
        journal = self.journal
        if offer.index <= journal.commit_index or journal.log.term_at(offer.index) == offer.last_term:
            # The log holds this already, and may hold acknowledged entries behind it, so nothing is installed.
            journal.verified = max(journal.verified, offer.index)
            journal.commit_upto(offer.index)
            self._acknowledge(sender, offer.round, now)
            return
        if self.installing is None:
            try:
                config = Config.decode(offer.config)
            except ValueError:
                self.dropped += 1
                return
            self.installing = SnapshotMeta(
                offer.index, offer.last_term, config, offer.chain, offer.name, offer.size, offer.sha256
            )
            self._out.append(Install(sender, self.installing))
        self._acknowledge(sender, offer.round, now)

    def _on_installed(self, source: VoterId, snapshot: SnapshotMeta, now: float) -> None:
        """The store's log now begins behind the snapshot, and the state machine is at its index."""
        self.installing = None
        journal = self.journal
        journal.log.reset(snapshot.index, snapshot.term, snapshot.config)
        journal.forget_writes()
        journal.stable_index = journal.commit_index = journal.applied_index = snapshot.index
        journal.verified = snapshot.index
        self._apply_requested = snapshot.index
        self._backlog.applied(snapshot.index)
        if self.leader == source:
            self._acknowledge(source, 0, now)

    # -- leading: sending --------------------------------------------------------------------------------------

    def _match_progress_to_config(self, now: float) -> None:
        assert self._leader_state is not None
        followers, everyone = self._leader_state.progress, self.config.everyone
        self._leader_state.quorum_contact = float("-inf")  # it was of the previous voters' majority
        self._apply_distances()
        for voter in everyone:
            known = followers.get(voter)
            if known is not None:
                known.leaving_at = None
            elif voter != self.me:
                followers[voter] = self._new_progress(voter, now)
        for voter, p in followers.items():
            if voter not in everyone and p.leaving_at is None:
                p.leaving_at = now + REMOVAL_NOTICE_SECONDS

    def _new_progress(self, voter: VoterId, now: float) -> Progress:
        last = self.journal.last_index  # the first probe checks the entry before this one
        return Progress(voter=voter, next=last, contact=now, steady_since=now, round_target=last, round_began=now)

    def _notify_removed(self, voter: VoterId, now: float) -> None:
        state = self._leader_state
        if state is None or voter in (*self.config.everyone, *state.progress, self.me):
            return
        p = state.progress[voter] = self._new_progress(voter, now)  # the next heartbeat goes to it too
        p.leaving_at = now + REMOVAL_NOTICE_SECONDS

    def _next_round(self, now: float) -> int:
        """Round numbers are microsecond timestamps, so a reply shows when its round was sent."""
        self._round = max(self._round + 1, int(now * 1e6))
        return self._round

    def _heartbeat(self, now: float) -> None:
        """Sends heartbeats and does the leader's periodic work."""
        state = self._leader_state
        assert state is not None
        state.next_heartbeat = now + self._beat()
        for p in [p for p in state.progress.values() if p.leaving_at is not None and now >= p.leaving_at]:
            del state.progress[p.voter]
        self._hand_over_if_impaired(now)
        self._hand_over_to_preferred(now)
        if state.handover is not None and now >= state.handover.deadline:
            if (target := state.progress.get(state.handover.to)) is not None:
                target.steady_since = now  # otherwise every heartbeat would retry the failed transfer
            state.handover = None  # the transfer timed out, and this node keeps leading
        self._adapt_timeout(now)
        heirs = self._heirs()
        for p in state.progress.values():
            if p.under_way and now - p.sent_at >= self._retransmit_seconds():
                p.lost()
            self._send_heartbeat(p, heirs, now)
            self._replicate(p, now)
        self._serve_reads(now)

    def _retransmit_seconds(self) -> float:
        """Entries that wait in a full uplink are not sent again, which would fill it further."""
        return self.election.timeout if self._is_far else self.timers.retransmit

    def _beat(self) -> float:
        """Seconds between heartbeats, which are less frequent while idle."""
        state, journal = self._leader_state, self.journal
        assert state is not None
        if not state.progress:
            return self.timers.heartbeat * BEATS_ALONE
        rests = state.answers_at_once and self.calm and journal.commit_index == journal.last_index
        return self.timers.resting_heartbeat if rests else self.timers.heartbeat

    def _adapt_timeout(self, now: float) -> None:
        """About once a second, adapts the election timeout to the response times of a majority."""
        state = self._leader_state
        assert state is not None
        if now < state.adapt_timeout_at:
            return
        state.adapt_timeout_at = now + 10 * self.timers.heartbeat
        others = [state.progress[v] for v in self.config.voters if v in state.progress]
        # A dead voter's quick responses must not hide that the remaining majority is slow.
        measured = [p.answer_p99() for p in others if now - p.contact < self.election.timeout]
        known = sorted(seconds for seconds in measured if seconds is not None)
        state.answers_at_once = len(known) == len(others) and all(seconds <= self.timers.at_once for seconds in known)
        needed = majority(len(self.config.voters)) - (self.me in self.config.voters)
        if needed and len(known) >= needed:
            state.has_adapted = True
            wanted = self.timers.slow_factor * known[needed - 1]
            if self._is_far:  # a majority that is late right now keeps its time
                late = self.timers.queue_factor * (now - self._quorum_contact(now))
                wanted = max(wanted, min(late, self.election.timeout))
            self.election.set_timeout(wanted)

    def _lengthen_timeout(self, p: Progress, seconds: float, now: float) -> None:
        """Follows a slow response that the majority depended on. An uplink fills faster than a percentile rises."""
        state = self._leader_state
        assert state is not None
        wanted = self.timers.queue_factor * seconds
        if wanted <= self.election.timeout or (self._distances.between(self.me, p.voter) or 0.0) < SITE_SECONDS:
            return
        if p.contact == self._quorum_contact(now):
            self.election.set_timeout(wanted)
            state.adapt_timeout_at = now + self.election.timeout

    def _timeout_ms(self) -> int:
        """The election timeout that followers are sent: 0 for the usual one."""
        slow = self.election.timeout > self._configured_timers.election
        return round(self.election.timeout * 1000) if slow else 0

    def _send_heartbeat(self, p: Progress, heirs: tuple[VoterId, ...], now: float) -> None:
        """Sends an empty Append at the follower's match index, so that it is never rejected."""
        journal = self.journal
        prev, prev_term = p.match, journal.log.term_at(p.match)
        if prev_term is None:
            prev, prev_term = Index(0), Term(0)
        round = self._next_round(now)
        heartbeat = Append(self.term, prev, prev_term, (), journal.commit_index, round, heirs, self._timeout_ms())
        self._out.append(Send(p.voter, heartbeat))

    def _heirs(self) -> tuple[VoterId, ...]:
        """The successors of this leader: healthy, nearly current voters by priority, distance and node id."""
        assert self._leader_state is not None
        voters = set(self.config.voters)
        close = self.journal.last_index - CLOSE_ENTRIES
        able = [
            p
            for v, p in self._leader_state.progress.items()
            if v in voters and p.ready and not p.regressed and p.match >= close
        ]
        able.sort(key=lambda p: (p.priority, p.voter not in self.far_successors, node_of(p.voter)), reverse=True)
        return tuple(p.voter for p in able)

    def _replicate(self, p: Progress, now: float) -> None:
        """Sends missing entries until the follower's pipeline is full."""
        journal = self.journal
        while p.next <= journal.last_index and p.may_send():
            prev = Index(p.next - 1)
            prev_term = journal.log.term_at(prev)
            if prev_term is None:
                self._offer_snapshot(p, now)
                return
            last = Index(min(p.next + BATCH_ENTRIES - 1, journal.last_index))
            entries = journal.log.slice(p.next, last)
            if entries is None:
                p.fetching = True
                self._out.append(Fetch(p.voter, p.next, BATCH_ENTRIES, BATCH_BYTES))
                return
            self._send_entries(p, prev, prev_term, entries, now)

    def _send_entries(self, p: Progress, prev: Index, prev_term: Term, entries: list[Entry], now: float) -> None:
        size, fitting = 0, 0
        for entry in entries:
            size += len(entry.body)
            fitting += 1
            if size >= BATCH_BYTES:
                break
        batch = tuple((e.term, e.kind, e.body) for e in entries[:fitting])
        message = Append(
            self.term,
            prev,
            prev_term,
            batch,
            self.journal.commit_index,
            self._next_round(now),
            self._heirs(),
            self._timeout_ms(),
        )
        p.sent(Index(prev + fitting), now)
        self._out.append(Send(p.voter, message))

    def _on_fetched(self, to: VoterId, entries: tuple[Entry, ...], now: float) -> None:
        p = self._leader_state.progress.get(to) if self._leader_state is not None else None
        if p is None or not p.fetching:
            return
        p.fetching = False
        prev_term = self.journal.log.term_at(Index(p.next - 1))
        if not entries or entries[0].index != p.next or prev_term is None or p.state == SNAPSHOT:
            return  # stale; the next heartbeat sends what the follower needs now
        if any(self.journal.log.term_at(e.index) != e.term for e in entries):
            return
        self._send_entries(p, Index(p.next - 1), prev_term, list(entries), now)
        self._replicate(p, now)

    def _offer_snapshot(self, p: Progress, now: float) -> None:
        p.state = SNAPSHOT
        p.under_way.clear()
        if now - p.offered_at >= self.timers.offer_again:
            p.offered_at = now
            self._out.append(OfferSnapshot(p.voter))

    def _on_snapshot_offered(self, to: VoterId, s: SnapshotMeta, now: float) -> None:
        p = self._leader_state.progress.get(to) if self._leader_state is not None else None
        if p is None or p.state != SNAPSHOT:
            return
        p.offered = s.index
        offer = SnapshotOffer(
            self.term, s.index, s.term, s.config.encode(), s.chain, s.name, s.size, s.sha256, self._next_round(now)
        )
        self._out.append(Send(to, offer))

    # -- leading: counting -------------------------------------------------------------------------------------

    def _on_append_reply(self, sender: VoterId, reply: AppendReply, now: float, arrived_at: float) -> None:
        if reply.term > self.term:
            self._follow(reply.term, None, now, "a later term exists")
            return
        state = self._leader_state
        p = state.progress.get(sender) if state is not None and reply.term == self.term else None
        if state is None or p is None or reply.round > self._round:
            return
        self._note_contact(p, reply, now, arrived_at)
        self._compare_digests(p, StateDigest(reply.mark_index, reply.digest))
        if reply.last_index < p.match and reply.round > p.match_round:
            p.regressed = True
        if p.regressed:
            return
        if reply.ok:
            self._on_match(p, reply, now)
        else:
            self._on_conflict(p, reply, now)
        self._serve_reads(now)
        self._continue_handover(p, now)

    def _compare_digests(self, p: Progress, mark: StateDigest) -> None:
        """Compares a follower's state digest with this voter's own of the same entry, if made by the same rules."""
        for own in self.marks:
            if mark.index and own.index == mark.index and own.rules == mark.rules:
                p.agrees = own.digest == mark.digest and p.agrees is not False

    def _note_contact(self, p: Progress, reply: AppendReply, now: float, arrived_at: float) -> None:
        """Records that the follower was alive when the acknowledged round was sent."""
        sent = reply.round / 1e6
        p.acked_round = max(p.acked_round, reply.round)
        is_impaired = IMPAIRED_PRIORITY in (reply.priority, p.priority)
        if sent - p.contact >= self.election.timeout or not reply.ready or not p.ready or is_impaired:
            p.steady_since = now
        p.contact = max(p.contact, min(sent, now))
        if reply.round:  # 0 is the unsolicited report of an installed snapshot
            p.answers.append(max(arrived_at - sent, 0.0))
            self._lengthen_timeout(p, arrived_at - p.contact, now)
        p.priority, p.ready = reply.priority, reply.ready

    def _on_match(self, p: Progress, reply: AppendReply, now: float) -> None:
        before = p.match
        p.matched(min(reply.match, self.journal.last_index), now, self._round)
        if p.match >= p.round_target:
            p.round_seconds = now - p.round_began
            p.round_target, p.round_began = self.journal.last_index, now
        if p.match > before:
            self._try_commit(now)
        if self._leader_state is not None:
            if p.state == SNAPSHOT:
                self._offer_snapshot(p, now)
            self._replicate(p, now)

    def _on_conflict(self, p: Progress, reply: AppendReply, now: float) -> None:
        """Goes back to where the logs may agree, one term at a time (Raft §5.3, the optimization at its end)."""
        first = reply.conflict_first
        if reply.conflict_term and (mine := self.journal.log.last_of(reply.conflict_term)) is not None:
            first = min(Index(mine + 1), max(reply.last_index, first))
        if p.state == SNAPSHOT or first <= p.match or reply.round <= p.refused_round:
            return  # an outdated reply
        p.refused_round = self._round
        p.probe_from(min(first, Index(self.journal.last_index + 1)))
        self._replicate(p, now)

    def _try_commit(self, now: float) -> None:
        state = self._leader_state
        assert state is not None
        match = {voter: p.match for voter, p in state.progress.items() if not p.regressed}
        if not self.journal.commit_by(match, self.config.voters):
            return
        if not state.established:
            state.established = True
        if self.journal.commit_index >= self.journal.log.config_index and self.me not in self.config.voters:
            self._heartbeat(now)  # announces the commit
            self._step_down(now, "it was removed from the voters")

    # -- commands ------------------------------------------------------------------------------------------------------

    def _append(self, bodies: tuple[bytes, ...], kind: int, now: float) -> None:
        entries = self.journal.append(self.term, bodies, kind)
        self._persist(entries, None, now)
        state = self._leader_state
        assert state is not None
        state.next_heartbeat = min(state.next_heartbeat, now + self._beat())  # it announces their commit

    def _on_propose(self, bodies: tuple[bytes, ...], now: float) -> None:
        state = self._leader_state
        if state is None:
            raise NotLeader("this node does not lead")
        if state.handover is not None:
            raise NotLeader("the leader is transferring its leadership")
        self._append(bodies, COMMAND, now)
        for p in state.progress.values():
            self._replicate(p, now)

    def _on_read(self, context: int, now: float) -> None:
        """Queues a read at the commit index until a majority confirms this leader in a later round (Ongaro §6.4)."""
        state = self._leader_state
        if state is None or not state.established or len(state.reads) >= MAX_READS:
            self._out.append(ReadFailed(context))
            return
        others = [voter for voter in self.config.voters if voter != self.me]
        if not others:
            self._out.append(ReadReady(context, self.journal.commit_index))
            return
        idle = not state.reads
        state.reads.append(_WaitingRead(context, self.journal.commit_index, self._round))
        if idle:
            self._send_read_round(now)

    def _send_read_round(self, now: float) -> None:
        """Sends one round for all waiting reads. Reads that arrive meanwhile share the next round."""
        state = self._leader_state
        assert state is not None
        state.reads_sent_after = self._round
        heirs = self._heirs()
        for p in state.progress.values():
            self._send_heartbeat(p, heirs, now)

    def _serve_reads(self, now: float) -> None:
        state = self._leader_state
        if state is None or not state.reads:
            return
        rounds = sorted(map(self._confirmed_round, self.config.voters), reverse=True)
        confirmed = rounds[majority(len(rounds)) - 1]
        while state.reads and state.reads[0].after_round < confirmed:
            read = state.reads.popleft()
            self._out.append(ReadReady(read.context, read.index))
        if state.reads and state.reads_sent_after < confirmed and state.reads[0].after_round > state.reads_sent_after:
            self._send_read_round(now)

    def _confirmed_round(self, voter: VoterId) -> int:
        """The voter's newest acknowledged round. One that lost its disk may have forgotten a vote, so it counts as
        0."""
        if voter == self.me:
            return self._round + 1
        p = self.progress.get(voter)
        return p.acked_round if p is not None and not p.regressed else 0

    def _on_reconfigure(self, config: Config, now: float) -> None:
        """Changes one voter at a time, and only after this term has committed an entry.

        Without the second rule, two leaders' changes could have disjoint majorities (Ongaro's 2015 fix).
        """
        state = self._leader_state
        if state is None:
            raise NotLeader("this node does not lead")
        old = self.config
        config = Config(tuple(sorted(set(config.voters))), tuple(sorted(set(config.learners))))
        if not state.established:
            raise ConfigRefused("this term has not committed an entry yet")
        if self.journal.log.config_index > self.journal.commit_index:
            raise ConfigRefused("another change of voters is not committed yet")
        if state.handover is not None:
            raise ConfigRefused("the leader is transferring its leadership")
        if not config.voters:
            raise ConfigRefused("a cluster has at least one voter")
        if len(set(old.voters) ^ set(config.voters)) > 1:
            raise ConfigRefused("only one voter may be added or removed at a time")
        if set(config.voters) & set(config.learners):
            raise ConfigRefused("a voter cannot also be a learner")
        for voter in set(config.voters) - set(old.voters):
            p = state.progress.get(voter)
            if voter not in old.learners or p is None or not self._keeps_up(p, now):
                raise ConfigRefused(f"{voter} is not up to date: it must be a learner first")
        if config == old:
            return
        self._append((config.encode(),), CONFIG, now)
        self._match_progress_to_config(now)
        for p in state.progress.values():
            self._replicate(p, now)

    def _keeps_up(self, p: Progress, now: float) -> bool:
        """Whether a learner is in contact, intact and current enough to be promoted."""
        round_trip = self._distances.between(self.me, p.voter) or 0.0
        heard = now - p.contact < self.election.timeout + round_trip
        return heard and not p.regressed and p.match + CLOSE_ENTRIES >= self.journal.commit_index

    # -- handing over ------------------------------------------------------------------------------------------

    def _on_transfer(self, to: VoterId, now: float) -> None:
        state = self._leader_state
        if state is None:
            raise NotLeader("this node does not lead")
        p = state.progress.get(to)
        if to not in self.config.voters or p is None:
            raise ConfigRefused(f"{to} is not a voter other than the leader")
        if not p.ready or p.regressed or p.match + CLOSE_ENTRIES < self.journal.last_index:
            raise ConfigRefused(f"{to} is unhealthy or not up to date")
        if state.handover is None:
            round_trip = self._distances.between(self.me, to) or 0.0
            state.handover = _Handover(to, now + max(self.election.timeout, self.timers.across(round_trip).election))
            self._continue_handover(p, now)
        elif state.handover.to != to:
            raise ConfigRefused(f"the leader is transferring its leadership to {state.handover.to}")

    def _continue_handover(self, p: Progress, now: float) -> None:
        state = self._leader_state
        if state is None or state.handover is None or state.handover.to != p.voter or state.handover.sent:
            return
        if p.match == self.journal.last_index:
            state.handover.sent = True
            self._out.append(Send(p.voter, TimeoutNow(self.term, self.journal.last_index)))

    def _on_timeout_now(self, sender: VoterId, message: TimeoutNow, now: float) -> None:
        if message.term != self.term or self.leader != sender or self.me not in self.config.voters:
            return
        if self._fit(now):
            self._campaign(now, transfer=True)

    def _hand_over_if_impaired(self, now: float) -> None:
        """Transfers leadership to the first successor that has not been impaired for a while, if there is one."""
        state, why = self._leader_state, self.election.impaired
        assert state is not None
        if not why or state.handover is not None or not state.established:
            return
        # Free space can hover around its limit on every voter, whereas a leader that is behind serves no client at all.
        steady = self.election.room_after(now) if why == SHORT_OF_SPACE else self.timers.election
        for p in (state.progress[voter] for voter in self._heirs()):
            is_heard = now - p.contact < self.election.timeout
            if p.priority > IMPAIRED_PRIORITY and is_heard and p.contact - p.steady_since >= steady:
                state.handover = _Handover(p.voter, now + self.election.timeout, why=why)
                self._continue_handover(p, now)
                return

    def _hand_over_to_preferred(self, now: float) -> None:
        """Transfers leadership to a steady voter of higher priority. No voter campaigns against a live leader."""
        state = self._leader_state
        assert state is not None
        if state.handover is not None or not state.established:
            return
        if not any(p.priority > self.election.priority for p in state.progress.values()):
            return
        if self.election.since_change(now) < self.timers.preempt_since_change:
            return
        steady = self.election.preempt_after(now)
        heirs = self._heirs()
        best = state.progress[heirs[0]] if heirs else None
        if (
            best is not None
            and best.priority > self.election.priority
            and now - best.steady_since >= steady
            and now - best.contact < self.election.timeout
            and best.match + CLOSE_ENTRIES >= self.journal.last_index
        ):
            state.handover = _Handover(best.voter, now + self.election.timeout)
            self._continue_handover(best, now)

    def _hand_over_to_nearer(self, spot: frozenset[VoterId], now: float) -> None:
        """Transfers leadership to a steady voter of equal priority that is much nearer to a majority."""
        state = self._leader_state
        if state is None or state.handover is not None or not state.established:
            return
        voters = self.config.voters
        heard = [p for p in state.progress.values() if p.voter in voters and now - p.contact < self.election.timeout]
        available = [self.me, *(p.voter for p in heard)]
        equals = [p.voter for p in heard if p.priority == self.election.priority and p.ready and not p.regressed]
        if self.me not in spot:
            equals = [voter for voter in equals if voter not in spot]
        rivals = {voter: self._distances.to_majority(voter, available, len(voters)) for voter in equals}
        move = self._far_leader.consider(self._own_distance(heard), rivals, voters, now)
        if move is None or any(p.ready and p.priority > self.election.priority for p in heard):
            return
        target = state.progress[move.to]
        if (
            now - target.steady_since >= self.timers.preempt_steady
            and self.election.since_change(now) >= self.timers.preempt_since_change
            and target.match + CLOSE_ENTRIES >= self.journal.commit_index
        ):
            self._far_leader.note_move(now)
            state.handover = _Handover(move.to, now + self.election.timeout, why=move.why)
            self._continue_handover(target, now)

    def _own_distance(self, heard: list[Progress]) -> float | None:
        """This leader's distance to a majority. A follower's quickest response corrects a figure that is too high."""
        round_trips = {}
        for p in heard:
            reported = self._distances.between(self.me, p.voter)
            if reported is not None:
                round_trips[self.me, p.voter] = min([reported, *p.answers])
        voters = self.config.voters
        return Distances(round_trips).to_majority(self.me, voters, len(voters))

    # -- checking ----------------------------------------------------------------------------------------------

    def check_invariants(self) -> None:
        self.journal.check_invariants()
        assert (self.role == LEADER) == (self._leader_state is not None)
        assert self.role != LEADER or self.leader == self.me
        assert self._apply_requested <= self.journal.commit_index
        counts = self.elections
        assert counts["started"] == counts["won"] + counts["lost"] + (self.role == CANDIDATE)
        assert counts["won"] == counts["deposed"] + (self.role == LEADER)
        if self._leader_state is not None:
            assert all(
                p.match <= self.journal.last_index for p in self._leader_state.progress.values() if not p.regressed
            )


def _configs_can_be_read(message: Append) -> bool:
    for _, kind, body in message.entries:
        if kind == CONFIG:
            try:
                Config.decode(body)
            except ValueError:
                return False
    return True
