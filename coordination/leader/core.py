"""What the parts of the `dispatcher` share: the journal, the clocks, the state of the term, and `LeaderHooks`.

Used only on the event loop's thread. On a follower, every call that would propose fails with 503 and has no effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar, cast

from coordination.clock import Clock
from coordination.errors import Refused
from coordination.findings.finding import Finding
from coordination.jobs.kinds import Kinds
from coordination.jobs.records import JobRecord
from coordination.jobs.values.images import TagQuery, TagStatus
from coordination.leader.files.holders import FileHolders
from coordination.leader.permissions import job_secrets
from coordination.leader.permissions.credential_store import CredentialStore, Sealer
from coordination.leader.proposals import LeaderJournal, Proposals, after_events, entry_slices
from coordination.leader.term.leases import LeaseTable
from coordination.leader.term.rounds import PlacementRounds
from coordination.leader.voters import UPGRADED, Voters
from coordination.queue import commands as c
from coordination.queue.commands import Command
from coordination.queue.parts import is_blind
from coordination.queue.state_machine import QueueState
from coordination.queue.versions.keeping import Trimmed
from coordination.reads.reader import QueueReader
from coordination.scheduling.fit import PlannedNode

T = TypeVar("T")

MAX_WORKERS = 10_000
GATHER_MS = 5_000  # by this time in a term, the workers of a healthy cluster have requested work


class ReadQueue(Protocol):
    """Runs a query on the read-only connection."""

    def __call__(self, question: Callable[[QueueReader], T]) -> Future[T]: ...


class NodeSupply(Protocol):
    """Something that adds nodes when jobs wait for them, such as pools."""

    @property
    def may_add_nodes(self) -> bool: ...

    def possible_nodes(self) -> list[PlannedNode]:
        """What each kind of new node is expected to offer."""

    def explain(self, reason: Finding, record: JobRecord) -> Finding:
        """Extends the `reason` why a job is pending, which considers only the present nodes."""


@dataclass(frozen=True)
class LeaderHooks:
    """Where loops and features plug in. Each appends to a list once, when the node starts."""

    job_waits: list[Callable[[], None]] = field(default_factory=list)  # see `WaitingJobs.wake_due`
    jobs_completed: list[Callable[[Sequence[str]], None]] = field(default_factory=list)
    files_put: list[Callable[[], None]] = field(default_factory=list)  # a user or a service has added a version
    rolled_back: list[Callable[[], None]] = field(default_factory=list)
    trimmed: list[Callable[[Trimmed], None]] = field(default_factory=list)  # by `keep`, or for space
    missing_files_changed: list[Callable[[], None]] = field(default_factory=list)
    # Each gets the distinct (user, `notify`) of a submission, and returns more fields for the response.
    describe_notify: list[Callable[[Iterable[tuple[str | None, tuple[str, ...]]]], Mapping[str, Any]]] = field(
        default_factory=list
    )
    check_tag: list[Callable[[str, TagQuery], Awaitable[TagStatus]]] = field(default_factory=list)  # asks a node
    node_supplies: list[NodeSupply] = field(default_factory=list)

    def possible_nodes(self) -> list[PlannedNode]:
        return [node for supply in self.node_supplies for node in supply.possible_nodes()]


@dataclass(kw_only=True, eq=False, repr=False)
class LeaderCore:
    """`leases`, `rounds` and `files` are replaced with each term, so the parts keep no reference to them."""

    journal: LeaderJournal
    state: QueueState
    read: ReadQueue
    kinds: Kinds
    definition_version: int = 0  # of `kinds`, if they were applied
    clock: Clock
    lease_ms: int = 30_000
    suspect_ms: int = 10_000  # a worker that is silent for this long is suspected; see `next_hosts`
    translate: Callable[[Exception], Exception] = lambda error: error  # see `Proposals`
    voters: Callable[[], Voters] = lambda: UPGRADED
    is_confirmed: Callable[[], bool] = lambda: True  # whether a majority has followed this leader lately
    members: Callable[[], Iterable[str]] = lambda: ()  # includes nodes that have not requested work yet
    unresponsive: Callable[[], Collection[str]] = lambda: ()  # the members that have not responded to gossip's probes
    remoteness: Callable[[str], int] = lambda node: 0  # how far or slow a node is; breaks ties in placement
    address_of: Callable[[str], str] = lambda node: node  # where a node's processes can be reached
    pool_nodes: Callable[[], Mapping[str, float]] = dict  # each with the seconds since it has gone, or 0
    untrusted_nodes: Callable[[], Mapping[str, Mapping[str, Any]]] = dict  # each with its access record
    secrets: Callable[[], job_secrets.SecretStore] = job_secrets.NoSecrets  # the store is created after the dispatcher
    credentials: Callable[[], CredentialStore | None] = lambda: None  # likewise

    leases: LeaseTable = field(init=False)
    rounds: PlacementRounds = field(init=False)
    files: FileHolders = field(init=False)

    def __post_init__(self) -> None:
        self.leads = False
        self.hooks = LeaderHooks()
        self.proposals = Proposals(self.journal, self.translate)
        self.forgetting = asyncio.Lock()  # held to delete finished jobs, or to block their deletion
        self.steady_offset = self.clock.now_ms() - self.clock.mono_ms()
        self.took_over_ms = 0  # the queue's time when the term began
        self._began_at = self.clock.mono_ms()
        self._answers: dict[Callable[..., Any], tuple[int, Any]] = {}  # cache of `ask_again`: (entry index, result)

    async def sealer(self) -> Sealer | None:
        """None for a dispatcher that is not part of a node, and while a voter runs 0.6.0, which cannot unseal."""
        store = self.credentials()
        return await store.sealer() if store is not None and self.voters().are_upgraded else None

    async def unseal(self, user: str | None, sealed: Collection[str]) -> dict[str, str]:
        """See `CredentialStore.unseal`."""
        store = self.credentials()
        return await store.unseal(user, sealed) if sealed and store is not None else {}

    def check_leads(self) -> None:
        """Raises Refused (503) unless this node leads and `begin_term` is done."""
        if not self.leads:
            raise Refused(503, "this node is not the leader; nothing was done")

    def job_waits(self) -> None:
        for hook in self.hooks.job_waits:
            hook()

    def led_for_seconds(self) -> float:
        """How long this node has been leader continuously, or 0 on a follower."""
        return (self.clock.mono_ms() - self._began_at) / 1000 if self.leads else 0.0

    def now_ms(self) -> int:
        return self.clock.now_ms()

    def mono_ms(self) -> int:
        return self.clock.mono_ms()

    def steady_ms(self) -> int:
        """Unix milliseconds at the start of the term, advanced by the monotonic clock. Run times are measured with it,
        so that a correction of the system clock does not time out running jobs."""
        return self.clock.mono_ms() + self.steady_offset

    # -- the journal -------------------------------------------------------------------------------------------

    async def propose(self, command: Command) -> Any:
        """Journals a command and returns the state machine's result. Raises Refused if it was rejected or not proposed,
        and OutcomeUnknown on a timeout."""
        (sent,) = await self.send_together([command])
        return await self.proposals.answer(sent)

    async def send_together(self, commands: Sequence[Command]) -> list[Future[Any]]:
        """See `Proposals.send_together`. All commands but the first must be `is_blind`."""
        self.check_leads()
        if self.state.parts.left and not is_blind(commands[0]):
            await self.finish_batches()  # else this entry would have to create their jobs
        return self.proposals.send_together(commands, self.voters().level)

    async def finish_batches(self) -> None:
        """Waits until all jobs have been created that were submitted by now."""
        parts = self.state.parts
        upto = parts.laid
        while parts.made < upto:
            await self.propose(c.Wake(self.clock.now_ms(), 0))
            if parts is not self.state.parts:  # state.db was reloaded after a write failed on a full disk
                parts = self.state.parts
                upto = parts.laid

    async def release_in_progress(self, ids: list[str], reason: str) -> list[str]:
        """Releases the jobs that are in progress, and skips the others."""
        released = []
        for some in entry_slices(tuple(ids)):
            released += await self.propose(c.Release(self.now_ms(), some, reason, skip_invalid=True))
        return released

    async def ask(self, question: Callable[[QueueReader], T]) -> T:
        """Reads the queue off the event loop."""
        return await after_events(self.read(question))

    async def ask_again(self, question: Callable[[QueueReader], T]) -> T:
        """Like `ask`, but cached until the next entry is applied. For frequent queries that depend only on the
        queue."""
        index, last = self.state.applied_index, self._answers.get(question)
        if last is None or last[0] != index:
            last = self._answers[question] = (index, await self.ask(question))
        return cast(T, last[1])

    # -- workers -----------------------------------------------------------------------------------------------

    def nodes(self) -> Iterator[str]:
        """The nodes that a job may name."""
        yield from self.rounds.capacities
        yield from self.members()

    def note_contact(self, worker: str) -> None:
        """Records a worker's request. Raises Refused (429) beyond MAX_WORKERS, because clients can invent names."""
        if worker not in self.leases.seen_at and len(self.leases.seen_at) >= MAX_WORKERS:
            raise Refused(429, f"{MAX_WORKERS} workers are known already; clear the inactive ones", field="worker")
        self.leases.note_contact(worker, self.clock.mono_ms(), self.clock.now_ms())

    def is_present(self, worker: str) -> bool:
        """Whether a worker has a parked claim or has made contact within a lease period."""
        last = self.leases.seen_at.get(worker)
        return (last is not None and self.clock.mono_ms() - last <= self.leases.lease_ms) or self.rounds.parked(worker)

    def last_heard_at(self, worker: str) -> int:
        """The time of a worker's last contact in monotonic ms, or the start of the term if there was none."""
        return self.leases.seen_at.get(worker, self._began_at)

    def knows_all_workers(self, worked: Iterable[str]) -> bool:
        """Whether every available worker has requested work from this leader. `worked` are the previous workers."""
        led = self.led_for_seconds() * 1000
        return led >= self.leases.lease_ms or (led >= GATHER_MS and self.rounds.capacities.keys() >= set(worked))
