"""The leader's dispatcher, which accepts submissions, places jobs, keeps leases and records results.

It decides which requests wait and which commands `proposals` sends to the journal. The rules of the queue are in
`state_machine`, placement is in `coordination.scheduling`, `leases` finds lost attempts, and operators' commands are in
`operator_orders`.

All state beyond the queue is in memory only. `begin_term` gives every attempt in progress a full lease, and `end_term`
discards everything. On a follower, every call that would propose or place fails with 503 and has no effect.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Any, NamedTuple, Protocol, TypeVar, cast

from coordination.causes import STOPPED_EARLY, is_marked_final
from coordination.clock import Clock
from coordination.errors import InvalidInput, OutcomeUnknown, Refused
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.jobs.fields import DEFAULTS, SENT
from coordination.jobs.kinds import Kinds
from coordination.jobs.values.file_names import split_version
from coordination.jobs.values.indexes import parse
from coordination.leader import binding, ended_services, job_secrets, older_voters, quota_rules
from coordination.leader.endings import Ending
from coordination.leader.files.cached_trees import CacheReport
from coordination.leader.files.holders import FileHolders, FilesReport
from coordination.leader.leases import ActivityReport, AttemptId, Lease, LeaseTable, Notice, Verdict
from coordination.leader.node_maintenance import NodeMaintenance
from coordination.leader.operator_orders import OperatorOrders
from coordination.leader.proposals import Journal, Proposals, after_events
from coordination.leader.retention import Retention
from coordination.leader.retry_decision import decide_retries
from coordination.leader.rounds import HUNG_UP, PlacementRounds, WorkerCapacity
from coordination.leader.snapshot_keeper import SnapshotKeeper
from coordination.leader.submitting import refreshes
from coordination.leader.submitting.batches import MOST_ENDS, MOST_ITEMS, entry_slices, laid_out, parts_of
from coordination.leader.submitting.cache import Reuse
from coordination.leader.submitting.submission import Precedent, Submission
from coordination.pools import waiting
from coordination.queue import commands as c
from coordination.queue.commands import Command
from coordination.queue.parts import is_blind
from coordination.queue.state_machine import ChangedLanes, GivenUp, QueueState
from coordination.queue.tables.files import Outputs, Saved
from coordination.reads.files.names import Version
from coordination.reads.masking import masked_text
from coordination.reads.reader import HeldRow, QueueReader
from coordination.scheduling.absent_nodes import AbsentNode
from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fair_share import FairShares
from coordination.scheduling.pending_reasons import PendingReasons, nobody_asks
from coordination.scheduling.planner import Planner, PlanPolicy
from coordination.scheduling.quotas import Records
from coordination.scheduling.scoring import RoomScoring
from coordination.scheduling.wall_time import ENDS_SLACK_MS

T = TypeVar("T")

LAY_TRIES = 3  # for a large batch whose unique keys keep changing; after that, its entry does all the work
TOGETHER = 2  # large entries per write; the apply thread does nothing else between them
FEW = 16  # pending jobs
HAND_OVER_SECONDS = 0.02  # how long the response to a submission lets the job's start go first
VALIDATE_SLICE = 100  # jobs validated between two turns of the event loop
MAX_WORKERS = 10_000
# A claimed job that its worker does not list counts as lost after this fraction of a lease, up to this limit.
ARRIVAL_SHARE, LONGEST_ARRIVAL_MS = 1 / 6, 30_000
GATHER_MS = 5_000  # by this time in a term, the workers of a healthy cluster have requested work
KEEP_EVERY_MS = 60_000  # minimum interval between journaled checkpoints of an attempt
UNMOVED_SLACK_MS = 60_000  # how long a preempted attempt may outlast its grace period
LONGEST_ENDING_MS = 3_600_000 + ENDS_SLACK_MS  # a job may ask for an hour of grace
NODES_FAULT = frozenset({"exit", "spawn_failed"})  # failure causes that may be the node's fault
AWAY = "lease_lapsed"  # the attempt may continue when its worker returns; see `Dispatcher._resume`
LAPSES = frozenset({AWAY, "timeout", "never_started", "no_sign_of_life"})


class ReadQueue(Protocol):
    """Runs a query on the read-only connection."""

    def __call__(self, question: Callable[[QueueReader], T]) -> Future[T]: ...


class Beat(NamedTuple):
    """One line of a heartbeat: the attempt is alive; `started_ms` once its process runs."""

    activity: ActivityReport
    started_ms: int | None


class _Seen(NamedTuple):
    """The lanes that changed after `since`, with up to `limit` jobs each, and the attempts that earlier leaders gave up
    and that may still be exiting."""

    limit: int
    since: int
    changed: ChangedLanes
    given_up: list[GivenUp]


class Dispatcher:
    """All methods except `on_events` are called on the event loop's thread."""

    def __init__(
        self,
        *,
        journal: Journal,
        state: QueueState,
        read: ReadQueue,
        kinds: Kinds,
        clock: Clock,
        bus: EventBus,
        lease_ms: int = 30_000,
        max_unfinished: int = 2_000_000,
        translate: Callable[[Exception], Exception] = lambda error: error,
        policy: PlanPolicy | None = None,
        group_weights: Mapping[str, float] | None = None,
    ) -> None:
        self._journal, self._state, self._read = journal, state, read
        self.kinds, self._clock, self._bus = kinds, clock, bus
        self.leases = LeaseTable(lease_ms=lease_ms)
        self.disk_low = False  # kept by the health loop; submits get 507 while it is set
        self._max_unfinished = max_unfinished
        self._proposals = Proposals(journal, level=lambda: self.level(), translate=translate)  # noqa: PLW0108 - it is set later
        self.leads = False
        self.claims = {"jobs": 0, "nothing": 0}  # claim responses since the start, with and without jobs
        self.jobs_handed_out = 0
        self._unsubscribe: Callable[[], None] = lambda: None
        self.address_of: Callable[[str], str] = lambda node: node  # where a node's processes can be reached
        self.level: Callable[[], int] = lambda: c.LEVEL  # the entry format that all voters read; see `commands.LATER`
        self.voters_below: Callable[[int], Sequence[str]] = lambda level: ()  # those known to read a lower level
        self.members: Callable[[], Iterable[str]] = lambda: ()  # includes nodes that have not requested work yet
        self.pool_nodes: Callable[[], Mapping[str, float]] = dict  # each with the seconds since it has gone, or 0
        self.pool_outlooks: Sequence[waiting.Outlook] = ()
        self.secrets: job_secrets.SecretStore = job_secrets.NoSecrets()
        self.describe_notify: Callable[[Any], dict[str, Any]] = lambda wanted: {}  # for a submission's response
        self.on_waiting: Callable[[], None] = lambda: None  # called when a job starts to wait: see `wake_due`
        self.on_completed: Callable[[str], None] = lambda job: None
        self._steady_offset = clock.now_ms() - clock.mono_ms()
        self._began_at = clock.mono_ms()
        self._took_over_ms = 0  # the queue's time when the term began
        self._precedent: Precedent | None = None  # the job that was submitted last
        self._answers: dict[Callable[..., Any], tuple[int, Any]] = {}  # cache of `ask_again`: (entry index, result)
        self._forgetting = asyncio.Lock()  # held to delete finished jobs, or to block their deletion
        self._ended: set[AttemptId] = set()  # attempts that workers still list, but that cannot be resumed
        self._loop: asyncio.AbstractEventLoop | None = None
        self._policy, self._group_weights = policy, dict(group_weights or {})
        self.rounds = self._new_rounds()
        self._ahead: _Seen | None = None  # what the apply thread saw after its newest entries
        self.files = FileHolders()
        self.maintenance = NodeMaintenance(self, clock)
        self.snapshots = SnapshotKeeper(self)
        # Operators' commands are exposed as methods of the dispatcher.
        orders = OperatorOrders(self, state, self._forgetting)
        self.release = orders.release
        self.release_in_progress = orders.release_in_progress
        self.cancel = orders.cancel
        self.retry = orders.retry
        self.retry_failed = orders.retry_failed
        self.clear = orders.clear
        self.purge = orders.purge
        self.retention = Retention(self, self._forgetting)
        self.clear_inactive_workers = orders.clear_inactive_workers
        self.forget_machines = orders.forget_machines
        self.forget_gone = orders.forget_gone

    def _new_rounds(self) -> PlacementRounds:
        """The placement state for a new term, with no nodes, running attempts or past usage."""
        self._scoring = RoomScoring()
        floors = {name: kind.floor for name, kind in self.kinds.by_name.items() if kind.floor is not None}
        candidates = Candidates(self._scoring)
        candidates.has_files = lambda node, root: self.files.is_on(node, root)  # noqa: PLW0108 - as below
        candidates.free_bytes = lambda node: self.files.free_bytes.get(node)  # noqa: PLW0108 - `files` is replaced
        return PlacementRounds(
            Planner(candidates, FairShares(self._group_weights, floors), self._policy),
            self.leases,
            lanes=self._changed_lanes,
            propose=self.propose,
            give_back=lambda jobs, reason: self.release_in_progress(jobs, reason),  # noqa: PLW0108 - it is set later
            mono_ms=self._clock.mono_ms,
            now_ms=self._clock.now_ms,
            arrived=self._scoring.arrived,
        )

    async def _changed_lanes(self, limit: int, since: int) -> ChangedLanes:
        """Reads the changed lanes, on the apply thread between batches.

        In the first hour of a term, it also looks up which of their jobs an earlier leader gave up. Those attempts may
        still be exiting on workers, so `rounds` skips the jobs.
        """
        ahead, self._ahead = self._ahead, None
        while True:
            if ahead is not None and ahead.limit >= limit and ahead.since <= since <= ahead.changed.upto:
                seen, ahead = ahead, None
            else:
                seen = await after_events(self._journal.query(partial(self._look, limit, since)))
            changed, given_up = seen.changed, seen.given_up
            found = sum(map(self._still_ends, given_up))
            if not found:
                return changed
            limit += found  # read further jobs in place of the skipped ones

    def _look(self, limit: int, since: int) -> _Seen:
        """Runs on the apply thread."""
        began = self._took_over_ms
        changed = self._state.changed_lanes(limit, since)
        is_new = self.steady_ms() - began < LONGEST_ENDING_MS
        given_up = self._state.given_up(changed.lanes, began - LONGEST_ENDING_MS, began) if is_new else []
        return _Seen(limit, since, changed, given_up)

    @property
    def capacities(self) -> dict[str, WorkerCapacity]:
        return self.rounds.capacities

    def weigh_groups(self, weights: Mapping[str, float]) -> None:
        """Sets fair-share weights until the next call or leader change. Weights from the settings take precedence."""
        self.rounds.planner.shares.weights = {**weights, **self._group_weights}

    def set_quotas(self, version: int, records: Records) -> None:
        """Applies the quotas of this version of the access records. `begin_term` reads them from the queue."""
        if self.rounds.set_quotas(version, records) and self.leads:
            self.rounds.wake(everything=True)

    @property
    def lanes_by_user(self) -> bool:
        """Whether every voter can read a lane that names a user. A stored quota proves that, even while the release of
        some voter is unknown."""
        return bool(self.rounds.planner.quotas) or self.level() >= c.TEAMS

    def nodes(self) -> Iterator[str]:
        """The nodes that a job may name."""
        yield from self.capacities
        yield from self.members()

    async def begin_term(self) -> None:
        """Starts leading: subscribes to events and gives every attempt in progress a full lease."""
        self.end_term()
        self._loop = asyncio.get_running_loop()
        self._steady_offset = self._clock.now_ms() - self._clock.mono_ms()
        self._took_over_ms = self._state.now_ms
        self._unsubscribe = self._bus.subscribe(self.on_events, joined=True)
        rows, marks, quotas = await self.ask(lambda reader: (reader.held(), reader.nodes(), quota_rules.stored(reader)))
        self.set_quotas(*quotas)
        self._began_at = self._clock.mono_ms()
        for row in rows:
            self._restore(row)
        self.maintenance.take(marks)
        self.leads = True
        self.on_waiting()

    def _restore(self, row: HeldRow) -> None:
        """Grants a full lease from now to an attempt that began before this term, or that was given up."""
        known = self.leases.by_job.get(row.job)
        if known is not None and not (row.gang and known.gang and known.attempt == row.attempt):
            return  # an event that arrived in the meantime is newer
        now, job = self._clock.mono_ms(), json.loads(row.spec)
        grace_ms = _grace_ms(job)
        ran_ms = self.steady_ms() - row.started_ms if row.started_ms is not None else 0
        lease = Lease(
            job=row.job,
            attempt=row.attempt,
            worker=row.worker,
            kind=row.kind,
            timeout_ms=row.timeout_ms,
            claimed_ms=row.claimed_ms,
            started_ms=row.started_ms,
            renewed_at=now,
            alive_at=now,
            gang=bool(row.gang),
            grace_ms=grace_ms,
            grace_until_ms=self._clock.now_ms() + self.leases.lease_ms,
            began_at=now - max(ran_ms, 0) if row.started_ms is not None else None,
            seq=row.seq,
        )
        lease.apply_spec(job)
        self.leases.grant(lease)
        self.rounds.restore(row, self.steady_ms(), grace_ms, job.get("user") or "")

    def end_term(self) -> None:
        """Stops leading, and discards all state that is not in the queue."""
        self.leads = False
        self._ended.clear()
        self._unsubscribe()
        self._unsubscribe = lambda: None
        self.rounds.close()
        self.leases = LeaseTable(lease_ms=self.leases.lease_ms)
        self.rounds = self._new_rounds()
        self.files, self.snapshots = FileHolders(), SnapshotKeeper(self)
        self.maintenance.end_term()

    def led_for_seconds(self) -> float:
        """How long this node has been leader continuously, or 0 on a follower."""
        return (self._clock.mono_ms() - self._began_at) / 1000 if self.leads else 0.0

    def knows_all_workers(self, worked: Iterable[str]) -> bool:
        """Whether every available worker has requested work from this leader. `worked` are the previous workers."""
        led = self.led_for_seconds() * 1000
        return led >= self.leases.lease_ms or (led >= GATHER_MS and self.capacities.keys() >= set(worked))

    def check_leads(self) -> None:
        """Raises Refused (503) unless this node leads and `begin_term` is done."""
        if not self.leads:
            raise Refused(503, "this node is not the leader; nothing was done")

    # -- the journal -------------------------------------------------------------------------------------------

    async def propose(self, command: Command) -> Any:
        """Journals a command and returns the state machine's result. Raises Refused if it was rejected or not proposed,
        and OutcomeUnknown on a timeout."""
        (sent,) = await self._send_together([command])
        return await self._proposals.answer(sent)

    async def _send_together(self, commands: Sequence[Command]) -> list[Future[Any]]:
        """See `Proposals.send_together`. All commands but the first must be `is_blind`."""
        self.check_leads()
        if self._state.parts.left and not is_blind(commands[0]):
            await self._finish_batches()  # else this entry would have to create their jobs
        return self._proposals.send_together(commands)

    async def ask(self, question: Callable[[QueueReader], T]) -> T:
        """Reads the queue off the event loop."""
        return await after_events(self._read(question))

    async def ask_again(self, question: Callable[[QueueReader], T]) -> T:
        """Like `ask`, but cached until the next entry is applied. For frequent queries that depend only on the
        queue."""
        index, last = self._state.applied_index, self._answers.get(question)
        if last is None or last[0] != index:
            last = self._answers[question] = (index, await self.ask(question))
        return cast(T, last[1])

    def now_ms(self) -> int:
        return self._clock.now_ms()

    def mono_ms(self) -> int:
        return self._clock.mono_ms()

    def steady_ms(self) -> int:
        """Unix milliseconds at the start of the term, advanced by the monotonic clock. Run times are measured with it,
        so that a correction of the system clock does not time out running jobs."""
        return self._clock.mono_ms() + self._steady_offset

    # -- submissions -------------------------------------------------------------------------------------------

    async def submit(
        self,
        bodies: AsyncIterable[Any] | Iterable[Any],
        *,
        batch: bool,
        key: str,
        digest: str,
        env: Mapping[str, str] | None = None,
        user: str | None = None,
        check_quota: bool = False,
        indirect: bool = False,
    ) -> Any:
        """Validates and queues jobs, all or none: ``{"ids", "created"}``. Raises InvalidInput or Refused. With
        `check_quota`, a job that could never start within its quota is rejected instead of queued."""
        self.check_leads()
        if self.disk_low:
            raise Refused(507, "the disk is nearly full: submissions are rejected, but running jobs continue")
        submission = Submission(
            self.kinds,
            self._clock.now_ms(),
            batch=batch,
            env=env,
            nodes=self.nodes(),
            user=user,
            lanes_by_user=self.lanes_by_user,
            indirect=indirect,
        )
        submission.follow(self._precedent)
        n = 0
        if isinstance(bodies, AsyncIterable):
            async for body in bodies:
                submission.add(body)
                n += 1
        else:
            for body in bodies:
                submission.add(body)
                n += 1
                if n % VALIDATE_SLICE == 0:
                    await asyncio.sleep(0)
        self._precedent, level = submission.precedent, self.level()
        bounded = level >= c.BOUNDED
        if submission.steps:
            await self.ask(submission.steps.check)
        shares = bounded and not (submission.with_cache or submission.reruns)  # their keys include their dependencies
        jobs, lists = submission.finish(lists=shares, files=await self.versions_of(submission))
        if level < c.LEVEL:
            older_voters.check_jobs(jobs, level, self.voters_below)
        if submission.secrets:
            await self.secrets.check(submission.secrets)
        if check_quota:
            quota_rules.check_jobs(self.rounds.planner.quotas, jobs, batch=batch)
        if not bounded and any(":" in dep for job in jobs for dep in job.depends_on):
            raise Refused(
                503, "a voter runs an earlier version that does not support :ended and :failed; upgrade it first"
            )
        if submission.reruns:
            jobs = await self.ask(partial(refreshes.with_keys, jobs, submission.reruns))
        if submission.service_keys:
            exits = ended_services.Exits.of(self)
            submission.steps.warnings += await self.ask(partial(ended_services.warnings, jobs, exits))
        reuse = Reuse(self, jobs, submission.with_cache, key) if submission.with_cache else None
        result = await self._create(await reuse.remaining() if reuse else jobs, lists, key, digest, bounded=bounded)
        if submission.notify:
            result = {**result, **self.describe_notify(submission.notify)}
        if warnings := [*submission.warnings, *submission.steps.warnings]:
            result = {**result, "warnings": [*warnings, *result.get("warnings", ())]}
        return reuse.response(result) if reuse else result

    async def _create(
        self, jobs: tuple[c.NewJob, ...], lists: tuple[c.Needs, ...], key: str, digest: str, *, bounded: bool
    ) -> Any:
        unfinished = self._state.unfinished_total + self._state.array_backlog
        if unfinished + sum(parse(job.array).size if job.array else 1 for job in jobs) > self._max_unfinished:
            raise Refused(429, f"the queue holds {unfinished} unfinished jobs; try again later")
        if not jobs:
            return {"ids": [], "created": []}
        command = c.Submit(self._clock.now_ms(), jobs, key, digest, bounded=bounded, lists=lists)
        result = await (self._submit_large(command) if len(parts_of(jobs, lists)) > 1 else self._submit_small(command))
        try:
            await self._finish_batches()
        except Refused as refused:  # the next leader has the jobs, and creates them
            raise OutcomeUnknown("the jobs are still being created; retry with the same idempotency key") from refused
        return result

    async def number_of(self, id: str) -> int | None:
        """The number of a submitted job or array, or None if its record has been deleted."""
        return self._state.recent_numbers.get(id) or await self.ask(lambda reader: reader.numbers.of(id))

    def report_files(self, report: FilesReport) -> bool:
        """See `FileHolders.report`."""
        taken = self.files.report(report)
        self.rounds.planner.candidates.note_change(report.node)
        return taken

    def report_cache(self, report: CacheReport) -> bool:
        """See `CachedTrees.report`."""
        taken = self.files.cached.report(report)
        self.rounds.planner.candidates.note_change(report.node)
        return taken

    async def versions_of(self, submission: Submission) -> dict[str, Version]:
        """Resolves the named files that these jobs use as inputs. Raises InvalidInput for an unknown name."""
        named = submission.named_files
        if not named:
            return {}
        found = await self.ask(lambda reader: {name: reader.files.find(*split_version(name)) for name in named})
        for name, field in named.items():
            if found[name] is None:
                raise InvalidInput(field, f"there are no files {name!r}; p2pctl files lists them")
        return {name: version for name, version in found.items() if version is not None}

    async def _submit_small(self, command: c.Submit) -> Any:
        """Submits a batch that fits into one entry.

        If it is a single job that a waiting worker can take, the claim is written together with it, which saves one
        disk write. The claim names the job by its number, which is known only while nothing else is queued or proposed.
        """
        state, job = self._state, command.jobs[0]
        alone = len(command.jobs) == 1 and not (self._proposals.under_way or state.pending_total or state.is_behind)
        placed = self.rounds.place_new(state.next_number, job) if alone and c.is_plain(job) else None
        if placed is None:
            return await self.propose(command)
        try:
            submitted, claimed = self._proposals.send_together([command, placed.claim])
        except Exception as error:
            placed.settle(_raise(error))
            raise
        handed_over = placed.settle(self._proposals.answer(claimed))
        result = await self._proposals.answer(submitted)
        await asyncio.wait([handed_over], timeout=HAND_OVER_SECONDS)
        return result

    async def _submit_large(self, command: c.Submit) -> Any:
        """Submits a batch that is cut into parts: see `batches`."""
        if self.level() >= c.LAID:
            async with self._forgetting:
                for _ in range(LAY_TRIES):
                    lay, made = await laid_out(command, self.ask)
                    making = [c.Wake(self._clock.now_ms(), 0)] * min(len(lay.parts), TOGETHER)
                    laid, *_ = await self._send_together([lay, *making])
                    result = await self._proposals.answer(laid)
                    if result is True:
                        return {**made.remembered(), "created": made.created}
                    if result is not False:
                        return result
        return await self.propose(replace(command, at_once=MOST_ITEMS if self.level() >= c.IN_PARTS else 0))

    async def _finish_batches(self) -> None:
        """Waits until all jobs have been created that were submitted by now."""
        parts = self._state.parts
        upto = parts.laid
        while parts.made < upto:
            await self.propose(c.Wake(self._clock.now_ms(), 0))
            if parts is not self._state.parts:  # state.db was reloaded after a write failed on a full disk
                parts = self._state.parts
                upto = parts.laid

    # -- claims ------------------------------------------------------------------------------------------------

    def update_capacity(self, capacity: WorkerCapacity) -> None:
        """Records a worker's capacity and reconsiders its parked claim. Raises Refused (429) beyond MAX_WORKERS."""
        self.check_leads()
        worker = capacity.free.node
        if worker not in self.capacities and len(self.capacities) >= MAX_WORKERS:
            raise Refused(429, f"{MAX_WORKERS} workers are known already; clear the inactive ones")
        self._note_contact(worker)
        self.rounds.update_capacity(capacity)

    async def claim(
        self, worker: str, *, wait_seconds: float, gone: Callable[[], bool] = lambda: False
    ) -> tuple[list[dict[str, Any]], list[Notice]]:
        """Waits up to `wait_seconds` for jobs that fit a worker's reported capacity, or for attempts that it must stop.
        A worker has one claim at a time, and reports its new capacity before the next.

        `gone` returns whether the worker has disconnected. Jobs claimed for it in the meantime are released
        immediately.
        """
        until = self._clock.mono_ms() + int(wait_seconds * 1000)
        excluded = self.rounds.unschedulable.get(worker)
        while True:
            self.check_leads()
            if gone():
                return [], []  # before anything is placed: an attempt that no worker received would stay in the history
            self._note_contact(worker)
            notices = self.leases.take_notices(worker, now := self._clock.mono_ms())
            # Notices must not wait for work, so only jobs that are available now are sent with them.
            jobs = await self.rounds.wait(worker, now if notices else until, gone)
            if jobs and gone():
                await self.release_in_progress([job["id"] for job in jobs], HUNG_UP)
                return [], notices
            if not jobs:
                self.check_leads()  # its notices, and whether its node is cordoned, are for the next leader to send
            for job in jobs:
                self._complete_gang(job)
            now = self._clock.mono_ms()
            notices += self.leases.take_notices(worker, now)
            changed = self.rounds.unschedulable.get(worker) != excluded  # the response says if its node is cordoned
            if jobs or notices or changed or now >= until or gone():
                self.claims["jobs" if jobs else "nothing"] += 1
                self.jobs_handed_out += len(jobs)
                return jobs, notices

    def _complete_gang(self, job: dict[str, Any]) -> None:
        """Adds the addresses of a gang's members, in rank order."""
        gang = job.get("gang")
        if gang is not None:
            gang["addresses"] = [self.address_of(member) for member in gang["members"]]
            gang["master_addr"] = gang["addresses"][0]

    def wake_parked(self) -> None:
        """Responds to every parked claim, so that its worker claims again."""
        self.rounds.nudge_all()

    def _note_contact(self, worker: str) -> None:
        """Records a worker's request. Raises Refused (429) beyond MAX_WORKERS, because clients can invent names."""
        if worker not in self.leases.seen_at and len(self.leases.seen_at) >= MAX_WORKERS:
            raise Refused(429, f"{MAX_WORKERS} workers are known already; clear the inactive ones", field="worker")
        self.leases.note_contact(worker, self._clock.mono_ms(), self._clock.now_ms())

    # -- heartbeats and results --------------------------------------------------------------------------------

    async def heartbeat(
        self, worker: str, beats: list[Beat], *, first: bool, whole: bool = False, moving: Collection[AttemptId] = ()
    ) -> tuple[list[AttemptId], list[AttemptId]]:
        """Renews leases and records starts. Returns the attempts that the worker must kill, as (stale, cancelled).

        `first` marks the first heartbeat after the worker started, which lists all its attempts. Any other attempt
        assigned to it is lost (see `_end_forgotten`).

        `whole` marks a later heartbeat that also lists all attempts. If an attempt was assigned a while ago, has not
        started and is not listed, the claim's response was lost, for example in a change of leader. The attempt is
        released without waiting for its lease to expire, and is stale if the response arrives after all.

        `moving` are the attempts that are transferring files (`Lease.moves_files`).
        """
        self.check_leads()
        now = self._clock.mono_ms()
        self._note_contact(worker)
        stale, cancelled = self.leases.renew(worker, [beat.activity for beat in beats], now)
        if first or whole:
            self.leases.note_moving(worker, moving)
            for attempt in moving:
                self.rounds.endings.extend(Ending(*attempt, worker), now + self.leases.lease_ms)
        began = tuple(
            c.Began(beat.activity.job, beat.activity.attempt, beat.started_ms)
            for beat in beats
            if beat.started_ms is not None and self._is_new_start(worker, beat)
        )
        resumed = await self._resume(worker, self._returning(worker, beats, stale, first=first, whole=whole))
        stale = [attempt for attempt in stale if attempt not in resumed]
        for part in entry_slices(began):
            await self.propose(c.Begin(self._clock.now_ms(), worker, part))
            for item in part:  # only the first start in a gang produces an event
                member = self.leases.of(worker, item.id)
                if member is not None and member.gang and member.attempt == item.attempt:
                    member.started_ms = self.steady_ms()
        if first:
            await self.maintenance.is_back(worker)
            # An empty entry acts as a barrier: once it is applied, all claims from before the restart have leases.
            await self.propose(c.Begin(self._clock.now_ms(), worker, ()))
            listed = {AttemptId(beat.activity.job, beat.activity.attempt) for beat in beats}
            leases = self.leases.by_worker.get(worker, {})
            await self._end_forgotten([one for one in leases.values() if AttemptId(one.job, one.attempt) not in listed])
        elif whole:
            lost = self.leases.undelivered(
                worker,
                [beat.activity.job for beat in beats],
                now,
                min(round(self.leases.lease_ms * ARRIVAL_SHARE), LONGEST_ARRIVAL_MS),
            )
            if lost:
                await self.release_in_progress(lost, "its worker never received it")
        if first or whole:
            self.end_unlisted(worker, beats)
        return stale, cancelled

    def end_unlisted(self, worker: str, beats: list[Beat]) -> None:
        """Stops waiting for the exit of any attempt that the worker's complete heartbeat does not list."""
        if self.rounds.endings:
            listed = {AttemptId(beat.activity.job, beat.activity.attempt) for beat in beats}
            self._wake_if(self.rounds.endings.end_unlisted(worker, listed))

    async def _end_forgotten(self, leases: list[Lease]) -> None:
        """Ends the attempts that a restarted worker does not list. Those that never started are released without
        counting. The others fail, because the worker lost its records with its disk or in a power cut."""
        reason = "its worker restarted without it"
        if unstarted := [lease.job for lease in leases if lease.started_ms is None]:
            await self.release_in_progress(unstarted, reason)
        if started := tuple(
            c.AttemptDone(one.job, one.attempt, one.worker, False, None, reason, None, True, 0, "runner_lost")
            for one in leases
            if one.started_ms is not None
        ):
            await self.finish(started)

    def _returning(
        self, worker: str, beats: list[Beat], stale: list[AttemptId], *, first: bool, whole: bool
    ) -> dict[AttemptId, int]:
        """The attempts that a heartbeat may resume, each with its start time (0: not started).

        A complete heartbeat also resumes lapsed claims that it does not list. They are then released, unspent, like any
        claim that never arrived. After a restart, their absence proves nothing: the worker may have lost its records.
        """
        unconfirmed = self.leases.unconfirmed.pop(worker, ()) if first or whole else ()
        returning = dict.fromkeys((*stale, *(() if first else unconfirmed)), 0)
        for beat in beats if returning else ():
            attempt = AttemptId(beat.activity.job, beat.activity.attempt)
            if attempt in returning:
                returning[attempt] = beat.started_ms or 0
        return returning

    async def _resume(self, worker: str, attempts: Mapping[AttemptId, int]) -> set[AttemptId]:
        """Resumes attempts that were given up while their worker was silent, unless a new attempt has started.
        `attempts` maps each to its start time (0 if not started). Returns those that were resumed."""
        if not attempts or (level := self.level()) < 2:
            return set()
        returning = tuple(
            c.Began(attempt.job, attempt.attempt, started_ms)
            for attempt, started_ms in attempts.items()
            if (started_ms or level >= c.UNCONFIRMED)
            and attempt.job not in self.leases.by_job
            and attempt not in self._ended
        )
        jobs: set[str] = set()
        for part in entry_slices(returning):
            jobs.update(await self.propose(c.Begin(self._clock.now_ms(), worker, part, back=True, claims=True)))
        if len(self._ended) > MAX_WORKERS:
            self._ended.clear()
        self._ended.update(AttemptId(item.id, item.attempt) for item in returning if item.id not in jobs)
        rows = [row for row in await self.ask(lambda reader: reader.held()) if row.job in jobs] if jobs else []
        for row in rows:
            self._restore(row)
        return {AttemptId(row.job, row.attempt) for row in rows}

    async def keep(self, worker: str, saved: tuple[c.Began, ...]) -> None:
        """Journals checkpoints of running attempts. Raises Refused (503) while a voter runs a build that cannot read
        them."""
        if self.level() < c.LATER["Began"]["checkpoint"]:
            raise Refused(
                503, "a voter runs an earlier version that cannot store running checkpoints; nothing was done"
            )
        if any(item.saved is not None for item in saved) and self.level() < c.FILES:
            raise Refused(503, "a voter runs an earlier version that cannot store checkpoint files; nothing was done")
        _check_trees(saved)
        await self.propose(c.Begin(self._clock.now_ms(), worker, saved))

    async def keep_some(self, worker: str, saved: list[c.Began]) -> None:
        """Like `keep`, for a worker that sends checkpoints with every heartbeat. Journals new ones at most once a
        minute per job. Skipped checkpoints arrive again with a later heartbeat."""
        now, new = self._clock.mono_ms(), []
        for item in saved:
            lease = self.leases.of(worker, item.id)
            if lease is None or lease.attempt != item.attempt or lease.saved == item.checkpoint:
                continue
            if lease.saved is None or now - lease.saved_at >= KEEP_EVERY_MS:
                new.append((lease, item))
        if not new:
            return
        try:
            await self.keep(worker, tuple(item for _, item in new))
        except (Refused, OutcomeUnknown):
            return
        for lease, item in new:
            lease.saved, lease.saved_at = item.checkpoint, now

    def _is_new_start(self, worker: str, beat: Beat) -> bool:
        lease = self.leases.of(worker, beat.activity.job)
        return lease is not None and lease.attempt == beat.activity.attempt and lease.started_ms is None

    async def describe(self, keys: list[tuple[str, int]]) -> dict[tuple[str, int], dict[str, Any]]:
        """The claim responses of a restarted worker's attempts. Superseded attempts are omitted."""
        self.check_leads()

        def read(reader: QueueReader) -> list[dict[str, Any] | None]:
            return [reader.job(job, history=False) for job, _ in keys]

        found = {}
        for key, record in zip(keys, await self.ask(read), strict=True):
            if record is not None and record["attempt"] == key[1]:
                found[key] = {name: record[name] for name in _SENT_FIELDS} | {"id": key[0], "attempt": key[1]}
                found[key]["members"] = record.get("members", [])
        return found

    async def secrets_of(self, job: str, attempt: int, worker: str) -> job_secrets.SecretValues:
        """See `job_secrets.for_worker`."""
        self.check_leads()
        record = await self.ask(lambda reader: reader.job(job, history=False))
        return await job_secrets.for_worker(self.secrets, record, attempt, worker)

    async def finish(self, items: tuple[c.AttemptDone, ...]) -> list[Refused | None]:
        """Records the results of attempts. Returns None for each, or its rejection (409 for a stale attempt).

        While a voter cannot read results with files, only the others are recorded, and OutcomeUnknown is raised. The
        worker then keeps all of them and reports them again.
        """
        self.check_leads()
        _check_trees(items)
        if self.level() < c.FILES and (held := [item for item in items if older_voters.has_files(item)]):
            await self.finish(tuple(item for item in items if not older_voters.has_files(item)))
            self._show_held(held)
            raise OutcomeUnknown("results with files are recorded once every voter is upgraded")
        items = tuple(_without_passwords(self._warn_of_no_outputs(item)) for item in items)
        refusals = await self._record_ends(items)
        if any(refusals) and (late := await self._resume_late(items, refusals)):
            for n, refusal in zip(late, await self._record_ends(tuple(items[n] for n in late)), strict=True):
                refusals[n] = refusal
        return refusals

    async def _resume_late(self, items: Sequence[c.AttemptDone], refusals: list[Refused | None]) -> list[int]:
        """Resumes attempts that exited while their worker was away: a returning worker may report a result before it
        sends a heartbeat. Returns the indexes of the results to record again."""
        late: list[int] = []
        by_worker: dict[str, dict[AttemptId, int]] = {}
        for n, (item, refusal) in enumerate(zip(items, refusals, strict=True)):
            if refusal is not None and refusal.status == 409:
                attempt = AttemptId(item.id, item.attempt)
                self.leases.unconfirmed.get(item.worker, set()).discard(attempt)
                if item.cause in ("exit", STOPPED_EARLY) and item.started_ms and self.level() >= c.UNCONFIRMED:
                    by_worker.setdefault(item.worker, {})[attempt] = item.started_ms
                    late.append(n)
        for worker, attempts in by_worker.items():
            await self._resume(worker, attempts)
        return late

    async def _record_ends(self, items: tuple[c.AttemptDone, ...]) -> list[Refused | None]:
        items = await decide_retries(self, items)
        refusals: list[Refused | None] = []
        for some in entry_slices(items, TOGETHER * MOST_ENDS):
            now = self._clock.now_ms()
            finish = partial(c.Finish, now, inherits=True, gang_warnings=True, late_outputs=True)
            parts = [finish(part) for part in entry_slices(some, MOST_ENDS)]
            for part, sent in zip(parts, await self._send_together(parts), strict=True):
                results: list[Refused | None] = await self._proposals.answer(sent)
                self._note_ends(part.items, results)
                refusals += results
        return refusals

    def _show_held(self, items: Iterable[c.AttemptDone]) -> None:
        progress = older_voters.held_progress(self.voters_below(c.FILES))
        for item in items:
            lease = self.leases.of(item.worker, item.id)
            if lease is not None and lease.attempt == item.attempt:
                lease.progress, lease.moves_files, lease.alive_at = progress, True, self._clock.mono_ms()

    def _warn_of_no_outputs(self, item: c.AttemptDone) -> c.AttemptDone:
        """Adds a warning to a job that completed on a node without outputs: its program may have tried to write
        some."""
        capacity = self.capacities.get(item.worker)
        if not item.ok or capacity is None or "outputs" in capacity.free.features:
            return item
        warning = f"{item.worker} runs an older release, which sets no $P2P_OUTPUT_DIR and keeps no outputs"
        return item._replace(error="; ".join(filter(None, [item.error, warning])))

    def _note_ends(self, items: Sequence[c.AttemptDone], refusals: list[Refused | None]) -> None:
        if self.rounds.endings:
            ended = [self.rounds.endings.ended(Ending(item.id, item.attempt, item.worker)) for item in items]
            self._wake_if(any(ended))
        for item, refusal in zip(items, refusals, strict=True) if self.leases.gangs else ():
            if item.ok and refusal is None:
                self.leases.drop_member(item.id, item.attempt, item.worker)  # the other members of the gang continue

    # -- expired leases and due jobs -----------------------------------------------------------------------------------

    async def expire(self, verdicts: list[Verdict]) -> int:
        """Gives up attempts. Each counts as a failure, and its job is retried or fails. See `commands.Expire` for
        attempts without a reported start."""
        items = tuple(map(_lapse, verdicts))
        for item in items:
            if item.may_return and item.may_have_started and self.level() >= c.UNCONFIRMED:
                self.leases.unconfirmed.setdefault(item.worker, set()).add(AttemptId(item.id, item.attempt))
        n = 0
        for part in entry_slices(items):
            n += await self.propose(c.Expire(self._clock.now_ms(), part))
        for verdict in verdicts:
            # Drop the lease regardless of the result. An attempt that had already finished produces no event, and would
            # otherwise expire repeatedly.
            known = self.leases.by_job.get(verdict.lease.job)
            if known is not None and known.attempt == verdict.lease.attempt:
                self.leases.drop(verdict.lease.job, tell=verdict.cause != AWAY or known.started_ms is None)
        return n

    @property
    def array_backlog(self) -> int:
        """The number of array members that have not been created yet, according to the local queue."""
        return self._state.array_backlog

    @property
    def anything_waits(self) -> bool:
        """Whether `wake_due` may find something, now or later."""
        return self.leads and (self._state.waiting_total > 0 or self._state.is_behind or self._state.gates.exist)

    async def wake_due(self, limit: int = 1_000) -> int:
        """Binds jobs to the files of their sources, makes due jobs pending, and creates the array members that earlier
        entries deferred."""
        if self._state.gates.exist:
            await binding.bind_ready(self, await self.ask_again(binding.ready))
        while self._state.is_behind:
            await self.propose(c.Wake(self._clock.now_ms(), limit))
        if not self._state.waiting_total:
            return 0
        due = await self.ask(lambda reader: reader.next_due_ms())
        if due is None or due > self._clock.now_ms():
            return 0
        n: int = await self.propose(c.Wake(self._clock.now_ms(), limit))
        return n

    def stuck(self, threshold_ms: int) -> list[Verdict]:
        """See `LeaseTable.stuck`."""
        return self.leases.stuck(self._clock.mono_ms(), self.steady_ms(), threshold_ms)

    def why_pending(
        self, record: Mapping[str, Any], ahead: int | None = None, cache: dict[str, list[Any]] | None = None
    ) -> str:
        """Explains why a pending job has not been placed. `ahead` is the number of pending jobs before it. `cache`
        shares the results of node scans between the jobs of a page."""
        if not self.leads:
            return "no leader is known, and only the leader places jobs"
        if ending := self.rounds.endings.workers(record["number"]):
            return f"its last attempt is still ending on {', '.join(ending)}"
        planner, pools = self.rounds.planner, self.pool_outlooks
        present = [node for name, node in planner.candidates.nodes.items() if self.is_present(name)]
        marked = [mark for mark in self.maintenance.marked(self.capacities) if not self._is_past_pool_node(mark.node)]
        if not present:
            known = [name for name in self.capacities if not self._is_past_pool_node(name)]
            return waiting.explain(nobody_asks(marked, len(known), any(map(self.is_present, known))), record, pools)
        excluded = sum(not self.maintenance.removal_ms(mark.node) for mark in marked)
        reasons = PendingReasons(planner, present, excluded, self.mono_ms(), self.rounds.late_features, self._absent)
        return waiting.explain(reasons.why(record, ahead, {} if cache is None else cache), record, pools)

    def _absent(self) -> Iterator[AbsentNode]:
        """The known nodes that are currently excluded from placement, except those that are drained for removal and
        the pool nodes that will not return."""
        pooled = self.pool_nodes()
        for name in sorted(name for name in set(self.nodes()) if not self.maintenance.removal_ms(name)):
            present, capacity = self.is_present(name), self.capacities.get(name)
            if pooled.get(name) or self._is_past_pool_node(name):
                continue
            if not present or name not in self.rounds.planner.candidates.nodes:
                total = (capacity.total or capacity.free) if capacity is not None else None
                silent_ms = 0 if present else self.mono_ms() - self.last_heard_at(name)
                yield AbsentNode(name, total, silent_ms, self.maintenance.marks.get(name))

    def _is_past_pool_node(self, worker: str) -> bool:
        """Whether this worker belongs to a pool, and is silent or leaving."""
        capacity = self.capacities.get(worker)
        if capacity is None or not capacity.pool:
            return False
        return worker in self.leases.gone or bool(self.maintenance.removal_ms(worker)) or not self.is_present(worker)

    def is_present(self, worker: str) -> bool:
        """Whether a worker has a parked claim or has made contact within a lease period."""
        return not self._is_silent(worker) or self.rounds.parked(worker)

    def last_heard_at(self, worker: str) -> int:
        """The time of a worker's last contact in monotonic ms, or the start of the term if there was none."""
        return self.leases.seen_at.get(worker, self._began_at)

    def _is_gone(self, worker: str) -> bool:
        """Whether a worker has been silent for longer than a lease, while this node led."""
        return self._clock.mono_ms() - self.last_heard_at(worker) > self.leases.lease_ms

    def _is_silent(self, worker: str) -> bool:
        last = self.leases.seen_at.get(worker)
        return last is None or self._clock.mono_ms() - last > self.leases.lease_ms

    # -- nodes -------------------------------------------------------------------------------------------------

    async def leave(self, worker: str, seconds: float) -> None:
        """Drains a worker whose machine is being reclaimed, and preempts its remaining jobs after `seconds`. The drain
        is lifted when the worker returns. Marks set by operators are not affected."""
        await self.maintenance.leave(worker, seconds)
        await self.tick()

    async def tick(self) -> None:
        """Runs about once a second: drops silent nodes, preempts on overdue drains and reconsiders every lane."""
        if not self.leads:
            return
        now = self._clock.mono_ms()
        self.leases.gone = frozenset(mark.node for mark in self.maintenance.leaving())
        self._wake_if(self.rounds.endings.tidy(now, self._is_gone))
        candidates = self.rounds.planner.candidates
        for worker in [name for name in candidates.nodes if not self.is_present(name)]:
            self.rounds.planner.remove_node(worker)
        self.rounds.planner.shares.forget_idle(now)
        waiting = [(lane.need, lane.count) for lane in self.rounds.planner.lanes.values()]
        if self._scoring.due() or (waiting and self._scoring.epoch == 0):
            self._scoring.renew(list(candidates.nodes.values()), waiting)
        for node in self.maintenance.overdue():
            self._request_preemptions(node, "drained")
        for node in [mark.node for mark in self.maintenance.marks.values() if mark.draining]:
            self._request_preemptions(node, "drained", only_services=True)  # a drain would wait for them forever
        await self.maintenance.look_for_trouble()
        unmoved = [lease.job for lease in self.leases.unmoved(now, UNMOVED_SLACK_MS)]
        if unmoved:
            await self.release_in_progress(unmoved, "it did not stop when it was preempted")
        if self.rounds.planner.lanes:
            self.rounds.wake(everything=True)
        await self.maintenance.look()

    def _request_preemptions(self, node: str, reason: str, *, only_services: bool = False) -> None:
        now = self._clock.mono_ms()
        leases = [lease for lease in self.leases.by_worker.get(node, {}).values() if lease.preempt_reason is None]
        leases = [lease for lease in leases if lease.probe is not None or not only_services]
        for lease in leases:
            self.leases.request_preemption(lease, reason, now)
        if leases:
            self.rounds.nudge(node)

    # -- events of the queue -----------------------------------------------------------------------------------

    def on_events(self, batch: list[tuple[int, Event]]) -> None:
        """Called on the apply thread, before the commands that caused the events return."""
        if self._loop is not None and not self._loop.is_closed():
            # With few jobs and idle workers, read ahead, so that the next round need not wait for this thread.
            ahead = self._look(*wanted) if self._state.pending_total <= FEW and (wanted := self.rounds.wanted) else None
            self._loop.call_soon_threadsafe(self._note, batch, ahead)

    def _note(self, batch: list[tuple[int, Event]], ahead: _Seen | None = None) -> None:
        self._ahead = ahead
        wake, now, steady = False, self._clock.mono_ms(), self.steady_ms()
        for _, event in batch:  # the most frequent come first
            type, fields = event.type, event.fields
            if type is E.WORK_QUEUED:
                wake = True
                if fields["state"] == "waiting":
                    self.on_waiting()
            elif type is E.WORK_CLAIMED:
                self._grant(event, now, steady)
            elif type is E.WORK_STARTED:
                for job in event.jobs:
                    self.leases.started(job, fields["attempt"], steady, now)
            elif type is E.WORK_COMPLETED:
                for job in event.jobs:
                    self.maintenance.ended(fields["worker"], job, well=True)
                    self.leases.drop(job)
                    self.on_completed(job)
            elif type is E.WORK_FAILED or type is E.WORK_RETRIED:
                must_end = fields["cause"] in LAPSES - {AWAY} or fields["job"] in self.leases.gangs
                if _may_be_the_nodes_fault(fields["cause"], self.leases.by_job.get(fields["job"])):
                    self.maintenance.ended(fields["worker"], fields["job"], well=False)
                self._give_up(fields["job"], tell=must_end)
                if fields.get("backoff_seconds"):
                    self.on_waiting()
                    wake = wake or must_end
                else:
                    wake = True
            elif type is E.WORK_CANCELLED or type is E.WORK_RELEASED:
                for job in event.jobs:
                    self._give_up(job, tell=type is E.WORK_CANCELLED or not self.leases.take_unconfirmed(job))
                wake = True
        if wake:
            self.rounds.wake()
        for worker in list(self.leases.notices):
            self.rounds.nudge(worker)

    def _give_up(self, job: str, *, tell: bool) -> None:
        """Drops an attempt that the queue considers finished. With `tell`, its workers must still stop it, and the
        job's next attempt waits until they have, their grace period expires, or they are gone."""
        now = self._clock.mono_ms()
        for lease in self.leases.members(job) if tell else ():
            asked = lease.preempted_at if lease.preempt_reason is not None else now
            until = asked + lease.grace_ms + ENDS_SLACK_MS
            if (
                lease.seq
                and lease.started_ms is not None
                and now < until
                and now - lease.renewed_at < self.leases.lease_ms
            ):
                self.rounds.endings.add(lease.seq, Ending(job, lease.attempt, lease.worker), until)
        self.leases.drop(job, tell=tell)

    def _still_ends(self, gone: GivenUp) -> bool:
        """Registers an attempt that an earlier leader gave up, if it may still be exiting. Returns whether it is
        new."""
        until = gone.at_ms + _grace_ms(json.loads(gone.spec)) + ENDS_SLACK_MS - self._steady_offset
        ending = Ending(gone.job, gone.attempt, gone.worker)
        return self._clock.mono_ms() < until and self.rounds.endings.add(gone.seq, ending, until)

    def _wake_if(self, ended: bool) -> None:
        if ended:
            self.rounds.wake()

    def _grant(self, claimed: Event, now: int, steady_ms: int) -> None:
        fields = claimed.fields
        workers = fields.get("workers") or [fields["worker"]]
        for job, worker in product(claimed.jobs, workers):
            self.leases.grant(
                Lease(
                    job=job,
                    attempt=fields["attempt"],
                    worker=worker,
                    kind=fields["kind"],
                    timeout_ms=fields["timeout_ms"],
                    claimed_ms=steady_ms,
                    started_ms=None,
                    renewed_at=now,
                    alive_at=now,
                    gang=len(workers) > 1,
                )
            )


async def _raise(error: Exception) -> None:
    raise error


def _without_passwords(item: c.AttemptDone) -> c.AttemptDone:
    """An error ends with the job's output, and is repeated in events and alerts."""
    return item._replace(error=masked_text(item.error)) if item.error and "@" in item.error else item


def _lapse(verdict: Verdict) -> c.Lapse:
    lease, away = verdict.lease, verdict.cause == AWAY
    return c.Lapse(
        lease.job,
        lease.attempt,
        verdict.cause,
        lease.worker,
        may_return=away and not lease.gang,
        may_have_started=away and lease.started_ms is None,
    )


def _may_be_the_nodes_fault(cause: str, lease: Lease | None) -> bool:
    """Whether a node may be to blame for a failure. An exit code in `no_retry_exit_codes` is the job's fault. A service
    in a crash loop would outweigh all other jobs, and a shell exits with the code of its last command."""
    if lease is not None and (lease.probe is not None or lease.interactive):
        return False
    return cause.partition(":")[0] in NODES_FAULT and not is_marked_final(cause)


def _check_trees(items: Iterable[c.Began | c.AttemptDone]) -> None:
    """Raises Refused (422) for a description of files that voters could not apply."""
    for item in items:
        try:
            if item.saved is not None:
                Saved.unpacked(item.saved)
            if isinstance(item, c.AttemptDone) and item.outputs is not None:
                Outputs.unpacked(item.outputs)
        except ValueError as error:
            raise Refused(422, f"the files of job {item.id}: {error}", field="items") from None


def _grace_ms(job: Mapping[str, Any]) -> int:
    """A job's grace period in milliseconds."""
    return round(float(job.get("grace_seconds", DEFAULTS["grace_seconds"])) * 1000)


_SENT_FIELDS = (  # the keys of a job's record that `Dispatcher.describe` returns
    *SENT, "token", "kind", "group", "requires", "gpus", "timeout_seconds", "array", "checkpoint", "checkpoints",
    "snapshot",
)  # fmt: skip


__all__ = ["Beat", "Dispatcher", "Journal", "ReadQueue", "WorkerCapacity"]
