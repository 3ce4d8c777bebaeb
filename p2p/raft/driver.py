"""Runs one replica: feeds it events and executes the effects that it returns.

The replica has no thread of its own. A thread that delivers an event takes a *turn*: it steps the replica through all
pending events and executes the effects. If another thread is taking a turn, that thread handles the event. Turns never
block, so SQLite and fsync cannot stall an event loop or delay a heartbeat::

    any thread ── propose, receive, … ──> turns (one at a time) ──> send (the transport's event loop)
                                           │   ^
                             Persist, Fetch│   │ Persisted, Fetched, Applied
                                           v   │
                              journal thread (log_writer, raft.db)     apply thread (state_applier, state.db)

The *timer* thread takes a turn when a heartbeat or an election is due.

Proposals that arrive during an fsync are written as one batch (group commit). A proposal completes once its entry is
durable on a majority and applied. It fails with `NotLeader` if it had no effect, and with `Unknown` if this node lost
leadership before the outcome was known.

A disk error or an exception while applying exits the process with code 70. A restart then verifies disk and state.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import CancelledError, Future, wait
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from p2p.raft.effects import (
    Apply,
    Config,
    Effect,
    Entry,
    Fetch,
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
from p2p.raft.election.distance import Distances
from p2p.raft.election.impairment import IMPAIRED_PRIORITY
from p2p.raft.journal import snapshot
from p2p.raft.journal.progress import Progress
from p2p.raft.log_writer import LogWriter
from p2p.raft.messages import Message
from p2p.raft.replica import (
    Applied,
    Compacted,
    ConfigRefused,
    Fetched,
    Found,
    Installed,
    InstallFailed,
    Measured,
    NotifyRemoved,
    NotLeader,
    Persisted,
    Propose,
    Read,
    Received,
    Reconfigure,
    Replica,
    ReplicaEvent,
    SetDiskLow,
    SetFitness,
    SnapshotOffered,
    Tick,
    Transfer,
    Unreachable,
    can_wait,
)
from p2p.raft.state_applier import Batch, SnapshotPolicy, StateApplier, StateMachine, Stopped, Unknown, Waiter
from p2p.raft.storage import LogStore
from p2p.raft.storage.room import FULL, is_full
from p2p.system.histograms import HistogramSnapshot
from p2p.system.ids import ClusterId, Index, Term, VoterId

log = logging.getLogger(__name__)
T = TypeVar("T")

MAX_BATCH_ENTRIES = 1_024
MAX_BATCH_BYTES = 4 << 20
MAX_WAITING_ENTRIES = 50_000
MAX_WAITING_BYTES = 256 << 20
MAX_INBOX = 20_000  # further peer messages are dropped, and Raft resends them
MAX_UNAPPLIED_BATCHES = 4
STOP_LOOK_SECONDS = 0.05
STOP_SECONDS = 5.0  # how long `stop` waits for accepted proposals
ASK_SECONDS = 0.2
VIEW_SECONDS = 0.25
CONFIRMED_SECONDS = 5.0  # less than the fifth of a default lease by which a job with ``fence: strict`` stops early
FATAL_EXIT = 70
NEVER, ALREADY = float("inf"), float("-inf")


class Overloaded(Exception):
    """The journal's backlog is full. The proposal was not accepted and can be retried."""


class FollowerStatus(NamedTuple):
    """The leader's view of one follower, for status output and the autopilot."""

    voter: VoterId
    match: Index
    state: str
    contact_age: float
    round_seconds: float
    priority: int
    ready: bool
    regressed: bool
    agrees: bool | None
    is_far: bool = False  # as a leader, it would be much farther from a majority than another voter

    @property
    def is_impaired(self) -> bool:
        return self.priority == IMPAIRED_PRIORITY


class View(NamedTuple):
    """An immutable status of the replica, readable from any thread."""

    role: str
    term: Term
    leader: VoterId | None
    established: bool
    why: str
    config: Config
    config_index: Index
    last_index: Index
    commit_index: Index
    applied_index: Index
    snapshot_index: Index
    contact: float  # when a leader was last heard, or was confirmed here, on the driver's clock
    followers: tuple[FollowerStatus, ...]
    unfit: str  # why this node must not lead; empty if nothing is wrong
    followed_at: float  # see `Replica.followed_at`


class JournalFigures(NamedTuple):
    """Counters and backlog sizes for metrics. The fields are not read atomically."""

    commits: HistogramSnapshot  # latency of local proposals
    elections: Mapping[str, int]  # "started", "won", "lost", "deposed"
    waiting_proposals: int
    waiting_bytes: int
    refused_proposals: int
    messages_dropped: int
    base_index: Index  # the log starts after this index
    snapshot_index: Index  # of the newest snapshot; 0: there is none
    bytes_since_snapshot: int


def boot_seconds() -> float:
    """A monotonic clock that includes time in suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def die(why: str) -> None:
    """Exits the process without any cleanup that could write."""
    log.critical("fatal: %s", why)
    logging.shutdown()
    os._exit(FATAL_EXIT)


def _discard(messages: Sequence[tuple[VoterId, Message]]) -> None:
    """The `send` of a node that has no peers."""


class _Proposal(NamedTuple):
    body: bytes
    future: Future[Any]
    proposed_at: float  # seconds of the performance counter


class Driver:
    """Runs one replica over one store and one state machine.

    `send` gets each turn's messages, `on_role` gets each RoleChanged, and `download` returns a future of a verified
    snapshot file. All three may be called on any thread and must not block.
    """

    def __init__(
        self,
        replica: Replica,
        store: LogStore,
        machine: StateMachine,
        *,
        on_events: Callable[[list[Any]], None],
        send: Callable[[Sequence[tuple[VoterId, Message]]], None] = _discard,
        on_role: Callable[[RoleChanged], None] = lambda change: None,
        download: Callable[[VoterId, SnapshotMeta], Future[Path]] | None = None,
        state_path: Path | None = None,
        snapshots: Path | None = None,
        snapshot_entries: int = 50_000,
        snapshot_bytes: int = 64 << 20,
        keep_entries: int | None = None,
        clock: Callable[[], float] = boot_seconds,
        on_fatal: Callable[[str], None] = die,
    ) -> None:
        self._replica, self._machine, self._clock = replica, machine, clock
        self._first_priority = replica.election.priority
        self._send, self._on_role, self._download = send, on_role, download
        self._on_events, self._on_fatal = on_events, on_fatal
        self._dead = self._started = False
        self._snapshots = snapshots
        snapshot_policy = None
        if snapshots is not None and state_path is not None:
            snapshot_policy = SnapshotPolicy(
                state_path,
                snapshots,
                snapshot_entries,
                snapshot_bytes,
                self._describe,
                self._snapshot_made,
                keep_entries,
            )
        self._wake = threading.Condition()
        self._inbox: deque[ReplicaEvent | Callable[[], None]] = deque()
        self._messages = 0  # in the inbox
        self._calm = False  # see `Replica.calm`: replies to heartbeats need not wake the thread
        self.messages_dropped = 0
        self._waiting: deque[_Proposal] = deque()
        self._waiting_bytes = 0
        self._refused = 0
        self._stopping = False
        self._turns = threading.Lock()  # held during a turn
        self._open = False  # true from the start until a stop or failure
        self._due = self._rings_at = NEVER  # when the next turn is due, and when the timer thread will wake
        # The remaining attributes are used only during turns.
        self._unanswered: dict[int, tuple[Term, _Proposal]] = {}  # by index
        self._writing: int | None = None  # the write that holds the newest proposals
        self._committed = Index(replica.journal.applied_index)  # `upto` of the newest Apply
        self._applying = self._committed  # the last entry that the apply thread was given
        self._reading_back = False  # entries to apply are being read from the store
        self._no_room = False  # a required snapshot does not fit on the disk
        self._floor_requested = Index(0)
        self._viewed_at = float("-inf")
        self._reads: dict[int, Future[int]] = {}
        self._ready_reads: list[tuple[Index, Future[int]]] = []
        self._next_read = 0
        self._outgoing: list[tuple[VoterId, Message]] = []
        self._elected: Future[Any] = Future()
        self._elected.set_running_or_notify_cancel()
        self._applier = StateApplier(
            machine,
            on_events=lambda events: self._on_events(events),  # noqa: PLW0108 - tests replace it
            applied=lambda index, mark: self._put(Applied(Index(index), StateDigest(*mark))),
            fatal=self._fatal,
            snapshots=snapshot_policy,
            on_trouble=self._set_unfit,
        )
        self._writer = LogWriter(
            store,
            written=lambda seq: self._put(Persisted(seq)),
            compacted=lambda base: self._put(Compacted(base)),
            fatal=self._fatal,
            on_trouble=lambda why: self._put(self._flush),  # a turn, which renews the view
            idle=lambda: self._put(self._write_floor),
        )
        self.view = self._make_view()
        self._timer = threading.Thread(target=self._run, name="timer", daemon=True)

    # -- from any thread -------------------------------------------------------------------------------------

    def start(self) -> Future[Any]:
        """Starts the threads. The future completes once this node first leads and has applied its term's no-op."""
        self._started = True
        self._applier.start()
        self._writer.start()
        self._timer.start()
        return self._elected

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        """Proposes an entry, and returns a future of the state machine's result.

        After Overloaded, Stopped or NotLeader, raised here or by the future, the entry had no effect. After Unknown it
        may still be committed. `more` holds it for a proposal that follows immediately.
        """
        future: Future[Any] = Future()
        with self._wake:
            if self._stopping:
                raise Stopped("the node is stopping")
            if len(self._waiting) >= MAX_WAITING_ENTRIES or self._waiting_bytes + len(body) > MAX_WAITING_BYTES:
                self._refused += 1
                raise Overloaded("the journal's backlog is full")
            self._waiting.append(_Proposal(body, future, time.perf_counter()))
            self._waiting_bytes += len(body)
        if not more:
            self._work()
        return future

    def query(self, question: Callable[[], T]) -> Future[T]:
        """Runs `question` on the apply thread, between batches: it sees whole batches only."""
        return self._applier.query(question)

    def read_index(self) -> Future[int]:
        """Completes once a majority confirms this leader and all earlier commits are applied. Fails with NotLeader."""
        future: Future[int] = Future()

        def ask() -> None:
            self._next_read += 1
            self._reads[self._next_read] = future
            self._step(Read(self._next_read))

        self._put(ask)
        return future

    def reconfigure(self, config: Config) -> Future[None]:
        """Changes the voters. Done once that is committed. Fails with NotLeader, ConfigRefused or Unknown."""
        return self._order(Reconfigure(config), answered_at_commit=True)

    def transfer(self, to: VoterId) -> Future[None]:
        """Completes once a leadership transfer has started. Fails with NotLeader or ConfigRefused."""
        return self._order(Transfer(to), answered_at_commit=False)

    def receive(self, sender: VoterId, message: Message) -> None:
        """Delivers a message from a voter that the transport has authenticated."""
        with self._wake:
            if self._messages >= MAX_INBOX:
                self.messages_dropped += 1
                return
            self._messages += 1
            if self._calm and can_wait(message):
                self._inbox.append(Received(sender, message, self._clock()))  # the next heartbeat is soon enough
                return
            self._inbox.append(Received(sender, message))
        self._work()

    def unreachable(self, voter: VoterId) -> None:
        self._put(Unreachable(voter))

    def measured(self, distances: Distances, spot: frozenset[VoterId]) -> None:
        self._put(Measured(distances, spot))

    def override_priority(self, priority: int | None) -> None:
        """Sets this voter's election priority. None restores the one that it started with."""
        value = self._first_priority if priority is None else priority
        self._put(lambda: self._step(SetFitness(value, self._replica.unfit)))

    def set_disk_low(self, is_low: bool) -> None:
        """While its disk is low, this node leads only if no other voter has room."""
        self._put(SetDiskLow(is_low))

    def notify_removed(self, voter: VoterId) -> None:
        """Notifies a former voter of its removal, if this node leads."""
        self._put(NotifyRemoved(voter))

    def found(self, cluster: ClusterId, config: Config) -> Future[None]:
        """Persists the founding of a cluster in this blank store. The node then campaigns."""
        done: Future[None] = Future()

        def write(store: LogStore) -> None:
            store.found(cluster, config)
            self._put(Found(config))
            done.set_result(None)

        self._writer.do(write)
        return done

    def join(self, cluster: ClusterId) -> Future[None]:
        """Persists this blank store's membership in an existing cluster."""
        done: Future[None] = Future()

        def write(store: LogStore) -> None:
            store.join(cluster)
            done.set_result(None)

        self._writer.do(write)
        return done

    def stand(self) -> None:
        """Campaigns immediately, if this node votes and has no leader."""

        def hurry() -> None:
            self._replica.election.deadline = min(self._replica.election.deadline, self._clock())

        self._put(hurry)

    def is_confirmed(self) -> bool:
        """Whether a majority has followed this node lately. A far leader waits longer before it steps down."""
        return self._clock() - self.view.followed_at < CONFIRMED_SECONDS

    def now(self) -> float:
        """Seconds on the clock of `View.contact`."""
        return self._clock()

    def stop(self) -> None:
        """Finishes what was accepted, then closes both databases. Blocks."""
        with self._wake:
            self._stopping = True
            self._wake.notify()
        if not self._started:  # the node's startup failed earlier
            self.start()
        self._timer.join()
        self._writer.stop()
        self._applier.stop()

    @property
    def applied_index(self) -> Index:
        """More current than `view`, so that a caller always sees its own completed proposal."""
        return Index(self._machine.applied_index)

    def figures(self) -> JournalFigures:
        return JournalFigures(
            self._applier.commits.look(),
            dict(self._replica.elections),
            len(self._waiting),
            self._waiting_bytes,
            self._refused,
            self.messages_dropped,
            self._replica.journal.log.base,
            Index(self._applier.snapshot_index),
            self._applier.bytes_since_snapshot,
        )

    @property
    def _batches(self) -> int:
        return self._applier.batches

    def _fatal(self, why: str) -> None:
        self._dead = True
        self._on_fatal(why)

    def _set_unfit(self, why: str) -> None:
        """Reports why the state cannot be written, or "" once it can. An unfit replica must not lead."""
        self._put(lambda: self._step(SetFitness(self._replica.election.priority, why)))

    # -- turns -----------------------------------------------------------------------------------------------

    def _put(self, event: ReplicaEvent | Callable[[], None]) -> None:
        with self._wake:
            self._inbox.append(event)
        self._work()

    def _work(self) -> None:
        """Takes turns until no work is left. A thread that holds the lock checks again after releasing it."""
        while self._has_work() and self._turns.acquire(blocking=False):
            self._take_turn()

    def _has_work(self) -> bool:
        return self._open and bool(self._inbox or (self._waiting and self._may_propose()))

    def _may_propose(self) -> bool:
        return self._writing is None and self._batches < MAX_UNAPPLIED_BATCHES

    def _take_turn(self) -> None:
        """Takes one turn and releases the lock."""
        try:
            if self._open:
                self._turn()
                self._set_timer()
        except BaseException as error:
            self._fail(error)
        finally:
            self._turns.release()

    def _fail(self, error: BaseException) -> None:
        self._open = False
        log.error("the replica failed", exc_info=error)
        self._fatal(f"replica: {error}")

    def _set_timer(self) -> None:
        deadline = self._replica.next_deadline()
        due = NEVER if deadline is None else deadline
        if self._stopping:
            due = min(due, self._clock() + STOP_LOOK_SECONDS)
        with self._wake:
            self._due = due
            if due < self._rings_at:
                self._wake.notify()

    def _run(self) -> None:
        """The timer thread: takes a turn whenever one is due, and the last one when the node stops."""
        stop_at: float | None = None
        self._open = True
        while self._open:
            self._turns.acquire()
            if stop_at is not None and self._finished(stop_at):
                self._end()
                return
            self._take_turn()
            self._work()  # events that arrived meanwhile
            if self._stopping and stop_at is None:
                stop_at = time.monotonic() + STOP_SECONDS
            with self._wake:
                while (left := self._due - self._clock()) > 0 and (stop_at is not None or not self._stopping):
                    self._rings_at = self._due
                    self._wake.wait(left if left < threading.TIMEOUT_MAX else None)
                self._rings_at = ALREADY

    def _end(self) -> None:
        self._open = False
        try:
            self._write_floor()
            self._fail_everything(Stopped("the node is stopping"))
        except BaseException as error:
            self._fail(error)
        finally:
            self._turns.release()

    def _finished(self, stop_at: float) -> bool:
        with self._wake:
            idle = not self._waiting and not self._inbox
        behind = self._applying < self._committed or self._batches > 0
        answered = not self._unanswered and self._writing is None
        leads = self._replica.role == "leader"
        return (idle and not behind and (answered or not leads)) or self._dead or time.monotonic() >= stop_at

    def _turn(self) -> None:
        """Handles pending events, then a due Tick, then waiting proposals."""
        with self._wake:
            events = list(self._inbox)
            self._inbox.clear()
            self._messages = 0
        for event in events:
            if callable(event):
                event()
            else:
                self._step(event)
        deadline = self._replica.next_deadline()
        if deadline is not None and self._clock() >= deadline:
            self._step(Tick())
        if self._may_propose():
            batch = self._take_proposals()
            if batch:
                self._propose(batch)
        self._apply_committed()
        if self._floor() > self._floor_written():
            self._writer.tell_idle()  # written with the next entries, or alone when idle
        self._calm = self._replica.calm  # must be set before sending anything that gets a reply
        self._flush()
        self._renew_view()

    def _renew_view(self) -> None:
        """Rebuilds `view` after a significant change, and otherwise at most four times a second."""
        replica, journal, now = self._replica, self._replica.journal, self._clock()
        view = self.view
        changed = (
            (replica.role, replica.term, replica.leader, replica.established)
            != (view.role, view.term, view.leader, view.established)
            or (journal.log.config_index, journal.commit_index, journal.last_index)
            != (view.config_index, view.commit_index, view.last_index)
            or (self._machine.applied_index, self._writer.trouble or replica.unfit) != (view.applied_index, view.unfit)
        )
        if changed or now - self._viewed_at >= VIEW_SECONDS:
            self._viewed_at = now
            self.view = self._make_view()

    def _take_proposals(self) -> list[_Proposal]:
        batch: list[_Proposal] = []
        size = 0
        with self._wake:
            while self._waiting and len(batch) < MAX_BATCH_ENTRIES and size < MAX_BATCH_BYTES:
                proposal = self._waiting.popleft()
                self._waiting_bytes -= len(proposal.body)
                if proposal.future.set_running_or_notify_cancel():
                    size += len(proposal.body)
                    batch.append(proposal)
        return batch

    def _propose(self, batch: list[_Proposal]) -> None:
        replica = self._replica
        first = replica.journal.last_index + 1
        try:
            effects = replica.step(Propose(tuple(proposal.body for proposal in batch)), self._clock())
        except NotLeader as error:
            for proposal in batch:
                proposal.future.set_exception(error)
            self._step(Tick())
            return
        for n, proposal in enumerate(batch):
            self._unanswered[first + n] = (replica.term, proposal)
        self._writing = next(effect.seq for effect in effects if isinstance(effect, Persist))
        self._carry_out(effects)

    def _order(self, event: Reconfigure | Transfer, *, answered_at_commit: bool) -> Future[None]:
        future: Future[None] = Future()
        future.set_running_or_notify_cancel()
        proposed_at = time.perf_counter()

        def run() -> None:
            before = self._replica.journal.last_index
            try:
                effects = self._replica.step(event, self._clock())
            except (NotLeader, ConfigRefused) as error:
                future.set_exception(error)
                return
            if answered_at_commit and self._replica.journal.last_index > before:
                self._unanswered[before + 1] = (self._replica.term, _Proposal(b"", future, proposed_at))
            else:
                future.set_result(None)
            self._carry_out(effects)

        self._put(run)
        return future

    def _step(self, event: ReplicaEvent) -> None:
        self._carry_out(self._replica.step(event, self._clock()))
        if isinstance(event, Persisted) and self._writing is not None and event.seq >= self._writing:
            self._writing = None
        elif isinstance(event, Applied):
            self._answer_reads(event.upto)
            self._set_no_room(False)

    def _carry_out(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Persist():
                    self._writer.persist(effect)
                case Send(to, message):
                    self._outgoing.append((to, message))
                case Apply(upto):
                    self._committed = upto
                case ReadReady(context, index):
                    self._ready_reads.append((index, self._reads.pop(context)))
                    self._answer_reads(self._replica.journal.applied_index)
                case ReadFailed(context):
                    _fail(self._reads.pop(context), NotLeader("this node does not lead"))
                case RoleChanged():
                    self._role_changed(effect)
                case Fetch():
                    self._fetch(effect)
                case OfferSnapshot(to):
                    self._offer(to)
                case Install(source, meta):
                    self._install(source, meta)

    def _flush(self) -> None:
        if self._outgoing:
            outgoing, self._outgoing = self._outgoing, []
            self._send(outgoing)

    def _role_changed(self, change: RoleChanged) -> None:
        if change.role != "leader":
            # Committed entries, such as this node's own removal, still complete. The others have unknown outcomes.
            committed = self._replica.journal.commit_index
            unknown = [index for index in self._unanswered if index > committed]
            for index in unknown:
                _fail(
                    self._unanswered.pop(index)[1].future,
                    Unknown("this node lost leadership before the outcome was known"),
                )
        self.view = self._make_view()
        self._on_role(change)

    # -- applying --------------------------------------------------------------------------------------------

    def _apply_committed(self) -> None:
        """Passes a few batches of committed entries to the apply thread, reading them from the store if needed."""
        while self._applying < self._committed and self._batches < MAX_UNAPPLIED_BATCHES and not self._reading_back:
            first = Index(self._applying + 1)
            last = Index(min(self._applying + MAX_BATCH_ENTRIES, self._committed))
            entries = self._replica.journal.log.slice(first, last)
            if entries is None:
                self._reading_back = True
                self._writer.do(lambda store, first=first, last=last: self._read_back(store.read(first, last)))  # type: ignore[misc]
                return
            self._apply(entries)

    def _read_back(self, entries: list[Entry]) -> None:
        def hand() -> None:
            self._reading_back = False
            if entries and entries[0].index == self._applying + 1:
                self._apply(entries)

        self._put(hand)

    def _apply(self, entries: Sequence[Entry]) -> None:
        waiting: list[Waiter | None] = []
        for entry in entries:
            term, proposal = self._unanswered.pop(entry.index, (None, None))
            if proposal is None:
                waiting.append(None)
            elif term != entry.term:
                _fail(proposal.future, NotLeader("another leader's entry took its place"))
                waiting.append(None)
            else:
                waiting.append((proposal.future, proposal.proposed_at))
        replica = self._replica
        start = replica.journal.term_start
        if not self._elected.done() and replica.role == "leader" and entries[0].index <= start <= entries[-1].index:
            waiting[start - entries[0].index] = (self._elected, None)
        self._applying = entries[-1].index
        self._applier.apply(Batch(entries, waiting))

    def _answer_reads(self, applied: Index) -> None:
        if self._ready_reads:
            due = [(index, future) for index, future in self._ready_reads if index <= applied]
            self._ready_reads = [(index, future) for index, future in self._ready_reads if index > applied]
            for index, future in due:
                if not future.done():
                    future.set_result(index)

    def _write_floor(self) -> None:
        """Persists the acked floor, so that corruption below it is never mistaken for a torn write.

        The replica tracks this write, since on a new leader it may be the only sign of a hung disk.
        """
        floor = self._floor()
        if floor > self._floor_written():
            self._floor_requested = floor
            self._writer.persist(Persist(self._replica.journal.write(self._clock()), (), None, floor))

    def _floor(self) -> Index:
        return min(self._replica.journal.commit_index, self._replica.journal.stable_index)

    def _floor_written(self) -> Index:
        return max(self._writer.floor, self._floor_requested)

    def _fail_everything(self, error: Exception) -> None:
        with self._wake:
            waiting = list(self._waiting)
            self._waiting.clear()
        for proposal in waiting:
            _fail(proposal.future, error)
        for _, proposal in self._unanswered.values():
            _fail(proposal.future, Unknown("the node stopped before the outcome was known"))
        for _, read in self._ready_reads:
            _fail(read, error)
        for read in self._reads.values():
            _fail(read, error)

    # -- catching up ---------------------------------------------------------------------------------------------------

    def _fetch(self, effect: Fetch) -> None:
        last = Index(effect.first + effect.most - 1)
        self._writer.do(
            lambda store: self._put(Fetched(effect.to, tuple(store.read(effect.first, last, effect.most_bytes))))
        )

    def _offer(self, to: VoterId) -> None:
        """Offers the newest snapshot if the log continues from it. Otherwise requests one, and the replica retries."""
        base = self._replica.journal.log.base

        def look(store: LogStore) -> None:
            found = snapshot.offerable(self._snapshots) if self._snapshots is not None else None
            if found is not None and found.index >= base and store.term_at(found.index) == found.term:
                self._put(SnapshotOffered(to, found))
            else:
                self._applier.want_snapshot()

        self._writer.do(look)

    def _describe(self, index: int) -> tuple[bytes, Config] | None:
        """The log's hash and configuration at `index`, or None if unknown or stopping. Runs on the snapshot thread."""
        config: Future[Config] = Future()
        chain: Future[bytes | None] = Future()
        self._put(lambda: config.set_result(self._replica.journal.log.config_at(Index(index))))
        self._writer.do(lambda store: chain.set_result(store.chain_at(Index(index))))
        while not (wait([chain], ASK_SECONDS).done and wait([config], ASK_SECONDS).done):
            if self._stopping or self._dead:
                return None
        known = chain.result()
        return (known, config.result()) if known is not None else None

    def _snapshot_made(self, index: int, upto: int) -> None:
        self._put(lambda: self._writer.compact(Index(upto)) if upto else None)

    def _install(self, source: VoterId, meta: SnapshotMeta) -> None:
        """Downloads a snapshot, replaces the state on the apply thread, then resets the log on the journal thread."""
        if self._download is None:
            self._put(InstallFailed())
            return

        def fetched(done: Future[Path]) -> None:
            error = CancelledError("the download was cancelled") if done.cancelled() else done.exception()
            if error is not None:
                log.warning("snapshot %s could not be fetched: %s", meta.name, error)
                self._put(InstallFailed())
                self._put(lambda: self._set_no_room(is_full(error)))
                return
            try:
                self._applier.install(done.result(), meta, swapped)
            except Stopped:
                return

        def swapped() -> None:
            reset = threading.Event()

            def begin(store: LogStore) -> None:
                store.reset(meta.index, meta.term, meta.chain, meta.config)
                assert self._snapshots is not None
                snapshot.finish_install(snapshot.marker_in(self._snapshots))
                reset.set()

            self._writer.do(begin)
            while not reset.wait(ASK_SECONDS):
                if not self._writer.running:
                    return  # stopped with a full disk; the next start resumes the installation
            self._put(lambda: self._begin_behind(source, meta))

        self._download(source, meta).add_done_callback(fetched)

    def _set_no_room(self, no_room: bool) -> None:
        """A node that lacks space for a required snapshot must not lead until it applies entries again."""
        if no_room != self._no_room:
            self._no_room = no_room
            self._set_unfit(FULL if no_room else "")

    def _begin_behind(self, source: VoterId, meta: SnapshotMeta) -> None:
        self._applying = self._committed = meta.index
        self._step(Installed(source, meta))
        self._set_no_room(False)

    # -- status --------------------------------------------------------------------------------------------------------

    def _make_view(self) -> View:
        replica, journal = self._replica, self._replica.journal
        now = self._clock()
        return View(
            replica.role,
            replica.term,
            replica.leader,
            replica.established,
            replica.why,
            replica.config,
            journal.log.config_index,
            journal.last_index,
            journal.commit_index,
            Index(self._machine.applied_index),
            Index(self._applier.snapshot_index),
            max(replica.election.contact, replica.confirmed),
            tuple(_follower_status(p, now, p.voter in replica.far_successors) for p in replica.progress.values()),
            self._writer.trouble or replica.unfit,
            replica.followed_at(now),
        )


def _follower_status(p: Progress, now: float, is_far: bool) -> FollowerStatus:
    return FollowerStatus(
        p.voter,
        p.match,
        p.state,
        now - p.contact,
        p.round_seconds,
        p.priority,
        p.ready,
        p.regressed,
        p.agrees,
        is_far,
    )


def _fail(future: Future[Any], error: Exception) -> None:
    if not future.done():
        future.set_exception(error)


__all__ = ["Driver", "NotLeader", "Overloaded", "Stopped", "Unknown", "View", "boot_seconds", "die"]
