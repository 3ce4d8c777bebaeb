"""Restores each attempt on this node from a snapshot, schedules its own snapshots, and offers them to the leader.

**A snapshot counts only once the leader has recorded it, and a running job's is offered only once another node has
it.** The loss of this machine then cannot take the snapshot from which the next attempt would start.

The worker calls `JobSnapshots` at three points in the life of an attempt:

1. Before the start, `restore` brings back a snapshot (`restoring`), and has the restored files observed.
2. While the job runs, `turn` starts a task that calls `SnapshotWatcher.step` (`p2p.snapshots.capture`). Each snapshot
   that it takes is copied to another node (`snapshot_copies`), and a later `turn` offers it to the leader.
3. After the exit, `finish` takes and records the last snapshot, and `reported` cleans up.

``checkpoint.json`` is no part of a snapshot. `checkpoints` sends it.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import time
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from signal import SIGKILL
from typing import Any, TypeVar

from coordination.causes import IDLE, STOPPED_EARLY
from coordination.job_warnings import JobWarning
from coordination.leader.snapshots.offers import FUTILE
from coordination.queue.commands import UNSPENT
from coordination.queue.tables.snapshots import COMPLETED, FAILED, STOPPED
from coordination.retries import SLOW
from p2p.filestore.freeing.cleaner import NO_ROOM
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.job_folder.folder_layout import CHECKPOINTS, OUTPUTS
from p2p.runner.client import AttemptReport
from p2p.runner.linux.processes import Stat, read_stat
from p2p.snapshots import formats, names, timing
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.capture import SnapshotWatcher
from p2p.snapshots.doubts.evidence import ProcessEnd
from p2p.snapshots.earlier_work.tracker import Watches
from p2p.snapshots.first_access import FirstAccess
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.snapshots.new_work import NewWork
from p2p.snapshots.pausing import Pauser
from p2p.snapshots.received import NOTHING, ReceivedPieces
from p2p.snapshots.restore import read_borrowed
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing.into_store import STAGING, Capture
from p2p.snapshots.storing.saves import Saves
from p2p.snapshots.trees import Final, Taken, large_objects
from p2p.snapshots.writers import JobWriters
from p2p.system.tasks import cancel_all, spawn, wait_for_event
from p2p.transfer.download import Unavailable
from p2p.transfer.durable import delete
from p2p.worker.attempt.gpu_faults import GpuFaults, trusted_until
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.records import Preparation
from p2p.worker.folders import job_folders
from p2p.worker.gpu.sampler import GpuSampler
from p2p.worker.inspection import processes as job_processes
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.snapshots import restoring, resume_with, same_path
from p2p.worker.snapshots.metrics import SnapshotMetrics
from p2p.worker.snapshots.possible_writers import PossibleWriters
from p2p.worker.snapshots.resume_check.checks import ResumeChecks
from p2p.worker.snapshots.snapshot_copies import OwnCopies, SnapshotCopies, Withdrawn

log = logging.getLogger(__name__)

T = TypeVar("T")
TURN_SECONDS = 1.0
FIRST_SCAN_SECONDS = 0.5  # the least age of a job; a shorter one is read only after its exit
SLOT_SECONDS = 8.0  # a job has at most one snapshot in each; the members of a gang have the same slots
FOLLOWED_SLOT_SECONDS = 4.0
STOP_SECONDS = 1.0  # the longest that checking a job's files may delay its stop
GANG_OFFERS_PER_SECOND = 50  # of all members together
GANG_OVERDUE_SECONDS = 120.0
# The job has not failed, and may continue elsewhere. A released attempt finishes as "cancelled" or "stale".
STOPPED_FOR = UNSPENT | {"cancelled", "stale", "lease_lost", "runner_stopped"}
ASKED_FOR = STOPPED_FOR | {"timeout", STOPPED_EARLY, IDLE}


@dataclass(slots=True)
class _Attempt:
    job: LocalJob
    watcher: SnapshotWatcher
    copies: SnapshotCopies
    new_work: NewWork
    own: OwnCopies | None
    is_hurried: asyncio.Event = field(default_factory=asyncio.Event)  # see `request`
    watching: asyncio.Task[None] | None = None
    copying: asyncio.Task[None] | None = None
    due_at: float = -math.inf
    offered_at: float = -math.inf
    held_until: float = -math.inf  # by the leader, for the other members of its gang
    signalled_at: float = math.inf  # when it was signalled to stop
    copy_problem: str = ""
    lacks_room_since: float = math.inf  # on the other nodes
    accepted: Collection[str] = ()  # the large objects of the last snapshot that one of them has taken
    is_futile: bool = False  # its gang has lost a member, so that its newer files are in no snapshot
    results: set[str] = field(default_factory=set)  # trees that its result is about to publish
    last_taken: Taken | None = None  # set on a file thread, also if `watching` was cancelled meanwhile

    def step(self, due_in: float) -> tuple[float, Taken | None]:
        delay, taken = self.watcher.step(due_in)
        self.last_taken = taken or self.last_taken
        return delay, taken

    @property
    def is_copying(self) -> bool:
        return self.copying is not None and not self.copying.done()


class JobSnapshots:
    def __init__(
        self,
        files: NodeFiles,
        node: str,
        metrics: Callable[[], SnapshotMetrics] = SnapshotMetrics,
        received: Callable[[LocalJob], ReceivedPieces] = lambda job: NOTHING,
        *,
        runner_pid: Callable[[], int | None] = lambda: None,
        pauser: Callable[[LocalJob], Pauser | None] = lambda job: None,
        gpus: GpuSampler | None = None,
    ) -> None:
        """`metrics` is a function, because features are added to the node later."""
        self._received = received
        self._files, self._node, self._metrics = files, node, metrics
        self._attempts: dict[Key, _Attempt] = {}
        self._running: Collection[LocalJob] = ()
        self._tasks: set[asyncio.Task[None]] = set()
        self._leader_clock = 0.0  # seconds that the leader's clock is ahead of this node's
        self._runner_pid, self._pauser = runner_pid, pauser
        self.resume_checks, self.gpu_faults, self._watches = ResumeChecks(), GpuFaults(gpus), Watches()
        self._reads, self._created_at = FirstAccess(), time.monotonic()
        delete(files.store.folder / STAGING)

    def is_in_use(self, root: str) -> bool:
        """Whether a job is about to record this tree."""
        return any(root in attempt.results or root in attempt.copies.in_use() for attempt in self._attempts.values())

    async def _attempt(self, job: LocalJob) -> _Attempt:
        if job.key not in self._attempts:
            places = SnapshotPlaces(job)
            activity, writers = await self._activity(job, places)
            capture = self._capture(job, places)
            own = None if self._files.room is None else OwnCopies(job, capture, self._files.room)
            new_work = NewWork(job, activity, self._reads, capture.uploaded)
            watcher = SnapshotWatcher(
                activity,
                capture,
                writers,
                in_gang=job.nodes > 1,
                metrics=partial(self._metrics().for_snapshot, job),
                work=new_work.in_snapshot,
                on_exit=new_work.close,
                received=self._received(job) if job.spec.follows else None,
                watches=self._watches,
            )
            copies = SnapshotCopies(self._files, job, own)
            self._attempts.setdefault(job.key, _Attempt(job, watcher, copies, new_work, own))
        return self._attempts[job.key]

    async def _activity(self, job: LocalJob, places: SnapshotPlaces) -> tuple[FileActivity, JobWriters]:
        borrowed = await self._files.run(read_borrowed, job) if job.nodes > 1 else {}
        writers = self.writers(job)
        started = time.monotonic() if job.started_ms is None else _monotonic(job.started_ms)
        is_adopted = started < self._created_at
        return FileActivity(places, writers, started=started, borrowed=borrowed, is_adopted=is_adopted), writers

    def _capture(self, job: LocalJob, places: SnapshotPlaces, saves: Saves | None = None) -> Capture:
        protect_folder = partial(job_folders.protect, job.folder)
        return Capture(places, self._files.store, partial(self._make_room, job), saves, protect_folder=protect_folder)

    def _make_room(self, job: LocalJob, size: int) -> None:
        """For a copy of the job's files. Blocks."""
        if size >= LARGE_BYTES and not job.ended and (own := self._attempts[job.key].own) is not None:
            own.before_copy(size)
        self._files.make_room(size)

    def writers(self, job: LocalJob) -> JobWriters:
        candidates = PossibleWriters(job, lambda: self._running, self._runner_pid)
        return JobWriters(candidates.find, self._pauser(job), job.user, candidates.may_be_foreign)

    def members(self, job: LocalJob) -> JobWriters:
        """Only the processes that are known to be the job's, because a delivery pauses all of them."""

        def find() -> list[Stat]:
            roots = {} if job.pid is None or job.ended else {job.pid: job.key}
            return [process for process, _ in job_processes.members(roots, self._runner_pid())]

        return JobWriters(find, self._pauser(job), job.user)

    def _spawn(self, work: Coroutine[Any, Any, None], job: LocalJob) -> asyncio.Task[None]:
        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                log.error("the snapshots of job %s: %r", job.id, error, exc_info=error)
                if (attempt := self._attempts.get(job.key)) is not None:
                    attempt.copy_problem = f"no snapshot can be taken: an internal error has occurred: {error!r}"

        task = spawn(self._tasks, work, name=f"snapshots-of-{job.id}")
        task.add_done_callback(ended)
        return task

    # -- before a job starts -------------------------------------------------------------------------------------------

    async def restore(self, job: LocalJob, then: Callable[[LocalJob], None] = lambda job: None) -> Preparation | None:
        """`then` is called last, on a file thread. Raises OSError and Unavailable."""
        if not job.spec.may_be_restored:
            await self._files.run(then, job)
            return None
        others = [other for other in self._running if other.id != job.id and not other.ended]
        initial = await self._files.run(resume_with.initial_files, job) if resume_with.may_resume(job) else None
        received = self._received(job) if job.spec.follows else NOTHING
        contents, warnings = await restoring.restore(self._files, job, others, received)
        arguments: list[str] = []
        if initial is not None:
            arguments, more = await self._files.run(resume_with.choose_arguments, job, contents, initial)
            warnings += more
        attempt = await self._attempt(job)
        warnings += await self._files.run(self._start_from, attempt, contents, self._is_alone(job), then)
        own = [entry for path, entry in contents.entries.items() if path in contents.own]
        attempt.copies.note_restored(await self._files.run(large_objects, own, self._files.store) if own else {})
        return Preparation(restore_warnings=warnings, resume_arguments=arguments)

    def _is_alone(self, job: LocalJob) -> bool:
        """Whether no other attempt of the job runs on this node, or has files that are not stored yet."""
        attempts = [attempt.job for attempt in self._attempts.values() if attempt.job.id == job.id]
        at_work = [other for other in attempts if other.outcome.outputs is None]
        at_work += [other for other in self._running if other.id == job.id and not other.ended]
        return all(other.key == job.key for other in at_work)

    def _start_from(
        self, attempt: _Attempt, contents: Contents, is_alone: bool, then: Callable[[LocalJob], None]
    ) -> list[JobWarning]:
        """Returns the warnings about paths in the restored files. Blocks."""
        job, metrics = attempt.job, self._metrics()
        is_restored = bool(contents.entries or contents.metric_values)
        if is_restored:  # this reads files, so it precedes the watches on them
            metrics.record_start(job, contents)
        warnings = same_path.arrange(job, contents, is_alone=is_alone)
        if job.ended:  # it was cancelled meanwhile, so nothing would remove the watches on its files
            return warnings
        if contents.entries:
            self.resume_checks.start(job, contents, self._files.store, metrics, attempt.new_work.has_resumed)
            attempt.new_work.start_from(contents, metrics.is_metric_file)
        attempt.watcher.start_from(contents)
        if not is_restored and attempt.watcher.starts_with_files:
            metrics.record_start(job, contents)
        then(job)
        return warnings

    # -- while it runs -------------------------------------------------------------------------------------------------

    async def turn(self, jobs: Collection[LocalJob]) -> None:
        """Starts watching jobs that have files, and offers copied snapshots. After `NO_ANSWER`, the next call
        retries."""
        self._running = running = [job for job in jobs if job.is_running]
        unknown = [job for job in running if job.key not in self._attempts]
        for job in await asyncio.to_thread(list, filter(self.has_files, unknown)) if unknown else ():
            if not job.ended:
                await self._attempt(job)
        self._name_tenants(jobs)
        now, due = time.monotonic(), []
        for attempt in filter(None, (self._attempts.get(job.key) for job in running if not job.ended)):
            job, copies = attempt.job, attempt.copies
            attempt.watching = attempt.watching or self._spawn(self._watch(attempt), job)
            self._show_problem(attempt, now)
            is_turn = job.nodes > 1 and now - attempt.offered_at >= job.nodes / GANG_OFFERS_PER_SECOND
            if copies.has_any and (is_turn or (job.nodes == 1 and copies.is_unrecorded)):
                due.append(attempt)
        if due:
            await self._offer(due)

    def _name_tenants(self, jobs: Collection[LocalJob]) -> None:
        if (room := self._files.room) is not None:
            room.tenants = [
                attempt.own for attempt in self._attempts.values() if attempt.own is not None and not attempt.job.ended
            ]
            room.lenders = {job.directory for job in jobs}
            room.jobs_since = min(((job.gpu_use.given_ms or 0) / 1000 for job in jobs), default=time.time())

    def has_files(self, job: LocalJob) -> bool:
        """Whether a job has something to keep. A member of a gang must also report having nothing. Blocks."""
        if self.expects_files(job):
            return True
        return _has_entries(f"{job.directory}/{OUTPUTS}") or _has_entries(f"{job.directory}/{CHECKPOINTS}")

    def expects_files(self, job: LocalJob) -> bool:
        """Whether the job `has_files`, whatever is in its folder."""
        return job.key in self._attempts or job.nodes > 1 or bool(job.spec.output_paths)

    def note_new_metrics(self, job: LocalJob) -> None:
        """The job has reported a value that may describe its last save. May be called from any thread."""
        if (attempt := self._attempts.get(job.key)) is not None:
            attempt.watcher.note_new_metrics()

    def is_saving(self, job: LocalJob) -> bool:
        """Whether the job has one of the files that it keeps open for writing, other than a log. Blocks."""
        places = SnapshotPlaces(job)
        written = self.writers(job).open_files(places)
        saves = (path for path, appends in written.items() if names.is_weights(path) or not appends)
        saves = (path for path in saves if places.is_for_resuming(path) or not names.is_log(path))
        return any(not job.act(formats.stays_open, places.locate(path)) for path in saves)

    def _show_problem(self, attempt: _Attempt, now: float) -> None:
        problem = attempt.copy_problem or attempt.watcher.problem
        if not problem and attempt.job.nodes > 1 and now - attempt.copies.waits_since >= GANG_OVERDUE_SECONDS:
            problem = "the newest files are in no snapshot yet, because the ranks are not all between two saves"
        if NO_ROOM in problem:
            whose = "the other nodes have" if attempt.copy_problem else "its host has"
            attempt.job.protection.short_of_disk = f"{whose} no room for its snapshot"
        attempt.job.heartbeat.snapshots_fail = bool(attempt.copy_problem or attempt.watcher.error)
        if problem != attempt.job.heartbeat.snapshot_problem:
            attempt.job.heartbeat.snapshot_problem = problem
            if problem:
                log.warning("job %s, attempt %d: %s", *attempt.job.key, problem)

    async def _watch(self, attempt: _Attempt) -> None:
        age_seconds = time.monotonic() - _monotonic(attempt.job.started_ms or 0)
        if age_seconds < FIRST_SCAN_SECONDS:
            await asyncio.sleep(FIRST_SCAN_SECONDS - age_seconds)
        while not attempt.job.ended:
            due_at = max(attempt.due_at, attempt.held_until)
            due_in = max(due_at - time.monotonic(), TURN_SECONDS if attempt.is_copying else 0.0)
            attempt.watcher.capture.other_nodes = self.other_nodes()
            if attempt.own is not None and attempt.own.lacks_newest and not attempt.is_copying:
                attempt.watcher.is_wanted = True
            delay, taken = await self._files.run(attempt.step, due_in)
            attempt.job.progress.saved_at = attempt.watcher.saved_at
            if taken is not None:
                slot = FOLLOWED_SLOT_SECONDS if attempt.job.spec.followed else SLOT_SECONDS
                attempt.due_at = taken.at + slot - (taken.at + self._leader_clock) % slot
                attempt.copying = self._spawn(self._copy(attempt, taken), attempt.job)
            elif attempt.job.gpus:
                self.gpu_faults.note_save(attempt.watcher.saved_at)
            await wait_for_event(attempt.is_hurried, delay)
            attempt.is_hurried.clear()

    def other_nodes(self) -> int:
        """The number of other nodes that could keep a copy of a snapshot."""
        return len(self._files.others()) if self._files.settings.copies > 1 else 0

    async def _copy(self, attempt: _Attempt, taken: Taken) -> None:
        if not await self.gpu_faults.trusted([attempt.job]):
            attempt.copies.note(taken)
            attempt.watcher.is_wanted = True
            return
        try:
            await attempt.copies.add(taken, partial(self._offer_unrecorded, attempt))
            attempt.copy_problem = attempt.job.protection.short_of_disk = ""
            attempt.lacks_room_since, attempt.accepted = math.inf, taken.large.keys()
            attempt.watcher.capture.rejected = frozenset()
        except Withdrawn:
            attempt.watcher.is_wanted = True
            if self._files.room is not None and self._files.room.gave_way_at >= taken.at:
                attempt.job.protection.short_of_disk = "its host has no room to keep a save until it is sent"
        except Unavailable as error:
            attempt.copy_problem, attempt.watcher.is_wanted = f"the newest snapshot is not kept: {error}", True
            if NO_ROOM in str(error):
                await self._files.run(_leave_out_largest, attempt, taken)
        if attempt.watcher.is_wanted or attempt.job.nodes > 1:  # it may be long until a snapshot is recorded
            self._spawn(attempt.copies.discard_old(), attempt.job)

    async def _offer(self, attempts: Sequence[_Attempt]) -> None:
        now = time.monotonic()
        offers = [attempt.copies.offer(now)._replace(is_copying=attempt.is_copying) for attempt in attempts]
        receipt = await self._files.leader.offer_snapshots(offers)
        self._leader_clock = receipt.clock_ms / 1000 - time.monotonic()
        for attempt, serial, wait_ms in zip(attempts, receipt.serials, receipt.waits_ms, strict=True):
            attempt.held_until, attempt.is_futile = time.monotonic() + wait_ms / 1000, wait_ms == FUTILE
            attempt.offered_at = now
            if attempt.copies.note_recorded(serial) and not attempt.job.ended:
                self._spawn(attempt.copies.discard_old(), attempt.job)

    # -- for files that others get while the job runs ------------------------------------------------------------------

    async def observe(self, job: LocalJob, places: SnapshotPlaces) -> tuple[FileActivity, Capture, JobWriters]:
        """The means to watch and store some of a job's files, independently of its snapshots."""
        saves = (await self._attempt(job)).watcher.capture.saves
        activity, writers = await self._activity(job, places)
        return activity, self._capture(job, places, saves), writers

    def is_watching(self, job: LocalJob) -> bool:
        """Whether the attempt has started, and its result has not been reported."""
        return job.started_ms is not None and job.key in self._attempts

    def is_alive(self, job: LocalJob) -> bool:
        """Whether its main process still runs, which the runner reports only later. Blocks."""
        stat = None if job.pid is None or job.ended else read_stat(job.pid)
        return stat is not None and stat.alive

    def request(self, job: LocalJob, at: float) -> None:
        """Asks for a snapshot from this time or later. The members of a gang keep to their common slots."""
        attempt = self._attempts.get(job.key)
        if attempt is not None and attempt.watcher.wanted_from < at:
            attempt.watcher.wanted_from = at
            if job.nodes == 1:
                attempt.due_at = -math.inf
                attempt.is_hurried.set()

    def recorded_at(self, job: LocalJob) -> float:
        """The attempt's newest recorded snapshot has its followed folders as of this time. Infinite while it gets no
        snapshots, because waiting for one would be futile."""
        attempt = self._attempts.get(job.key)
        if attempt is None:
            return -math.inf
        return math.inf if job.heartbeat.snapshots_fail or attempt.watcher.is_idle else attempt.copies.followed_at

    # -- when it finishes ----------------------------------------------------------------------------------------------

    async def before_stop(self, jobs: Collection[LocalJob]) -> None:
        """Notes whether these jobs are saving, just before they are signalled to stop."""

        async def look(job: LocalJob) -> None:
            if await self._files.run(self.has_files, job) and not job.ended:
                attempt = await self._attempt(job)
                attempt.signalled_at = min(attempt.signalled_at, time.monotonic())
                await self._files.run(attempt.watcher.before_stop)

        if looks := [self._spawn(look(job), job) for job in jobs if job.started_ms is not None]:
            await asyncio.wait(looks, timeout=STOP_SECONDS)

    async def finish(
        self,
        job: LocalJob,
        report: AttemptReport,
        *,
        completed: bool,
        on_stored: Callable[[Final], None],
        then: Callable[[Final], T],
    ) -> T:
        """Takes and records the final snapshot of an attempt. `on_stored` is called before anything waits for another
        node. Returns the result of `then`, which is called on a file thread once no snapshot is left to record. Raises
        the errors of `SnapshotWatcher.finish`."""
        attempt = await self._attempt(job)
        if attempt.watching is not None:
            attempt.watching.cancel()
        end = _end_of(attempt, report)
        ending = COMPLETED if completed else STOPPED if report.reason in STOPPED_FOR else FAILED
        attempt.watcher.capture.other_nodes = self.other_nodes()
        has_earlier = attempt.copying is not None or attempt.copies.has_any

        def store() -> tuple[Final, T | None]:
            final = attempt.watcher.finish(end, ending, may_defer=True)
            attempt.results = {final.outputs.root, final.checkpoints.root, (final.project or final.outputs).root}
            return final, None if has_earlier or final.taken is not None else then(final)

        try:
            final, result = await self._files.run(store)
            if final.deferred is not None:
                await self._files.additions.add(final.deferred)
            if result is not None:
                return result
            on_stored(final)
            if (
                attempt.copying is not None
                and ending == COMPLETED
                and job.nodes == 1
                and final.outputs.size >= LARGE_BYTES
            ):
                attempt.copying.cancel()  # the outputs are newer, and reuse what has arrived
            await self._record_last(attempt, final.taken)
        except Exception:
            await self._record_last(attempt, None)
            raise
        return await self._files.run(then, final)

    async def _record_last(self, attempt: _Attempt, taken: Taken | None) -> None:
        copying = asyncio.create_task(self._copy_last(attempt, taken))
        seconds = SLOW.pause_seconds() if attempt.job.nodes > 1 else None
        try:
            while not (await asyncio.wait([copying], timeout=seconds))[0]:
                if attempt.copies.has_any:
                    with suppress(*NO_ANSWER):
                        await self._offer([attempt])
                if attempt.is_futile:
                    await cancel_all(filter(None, [attempt.copying]))
                    return
            copying.result()
        finally:
            await cancel_all([copying])
        await self._offer_unrecorded(attempt)

    async def _offer_unrecorded(self, attempt: _Attempt) -> None:
        async def offer() -> None:
            if attempt.copies.is_unrecorded:
                await self._offer([attempt])

        def log_failure(error: Exception) -> None:
            log.info("a snapshot of job %s is offered again: %s", attempt.job.id, error)

        await SLOW.retry_async(offer, on=NO_ANSWER, on_retry=log_failure)

    async def _copy_last(self, attempt: _Attempt, taken: Taken | None) -> None:
        if attempt.copying is not None:
            await asyncio.wait([attempt.copying])
        if taken is None:
            return
        if taken.snapshot is not None and taken.snapshot.needs_ranking:
            await self._offer_unrecorded(attempt)  # it may rank first, and the doubtful one would replace its offer
        await attempt.copies.add(taken, partial(self._offer_unrecorded, attempt), is_final=True)

    def has_recorded(self, job: LocalJob) -> bool:
        """Whether the leader has recorded a snapshot of this attempt, and this node has its newest one apart from the
        attempt's folder."""
        attempt = self._attempts.get(job.key)
        if attempt is None or attempt.own is None or job.directory in self._files.store.loans.needed_folders():
            return False
        return attempt.copies.recorded_at > -math.inf and not attempt.own.lacks_newest

    def is_futile(self, job: LocalJob) -> bool:
        """Whether the attempt's gang waits to restart without its last files."""
        return job.key in self._attempts and self._attempts[job.key].is_futile

    def copied_to(self, job: LocalJob) -> list[str]:
        """The nodes that have the attempt's newest snapshot, and therefore most of its outputs."""
        return attempt.copies.nodes if (attempt := self._attempts.get(job.key)) is not None else []

    def reported(self, job: LocalJob) -> None:
        """Cleans up after the leader has accepted the result."""
        if (attempt := self._attempts.pop(job.key, None)) is not None:
            attempt.watching = attempt.copying = None  # a cancelled task's traceback would keep the attempt alive
            attempt.watcher.earlier_work.close()
            attempt.new_work.close()
            if attempt.last_taken is not None:
                attempt.copies.note_stored(attempt.last_taken)
            if attempt.copies.has_trees:
                self._spawn(attempt.copies.discard_old(is_over=True), job)

    async def stop(self) -> None:
        for attempt in self._attempts.values():
            attempt.watcher.earlier_work.close()
            attempt.watcher.capture.is_aborted = True
            attempt.new_work.close()
        await cancel_all(self._tasks)
        await asyncio.to_thread(self._watches.close_if_unused)
        await asyncio.to_thread(self.resume_checks.forget, self.resume_checks.attempts)
        await asyncio.to_thread(self._reads.close_if_unused)


def _leave_out_largest(attempt: _Attempt, taken: Taken) -> None:
    """If the other nodes have had no room until the deadline, the next snapshot does without a new large file."""
    attempt.lacks_room_since = min(attempt.lacks_room_since, taken.at)
    if taken.at - attempt.lacks_room_since >= timing.DEADLINE_SECONDS:
        attempt.watcher.capture.reject_largest(taken.large.keys() - attempt.accepted)


def _end_of(attempt: _Attempt, report: AttemptReport) -> ProcessEnd:
    job = attempt.job
    ended_at = time.monotonic() if report.ended_ms is None else _monotonic(report.ended_ms)
    return ProcessEnd(
        at=ended_at,
        graceful_from=_graceful_from(attempt, report, ended_at),
        was_asked=report.reason in ASKED_FOR,
        was_killed=report.exit_code is None or report.exit_code in (128 + 9, 128 + 15),  # as a shell reports it
        is_unsynced=report.reason == "machine_restarted",
        trusted_until=trusted_until(job, report),
        is_preempted=report.reason in UNSPENT and not job.is_session,
    )


def _graceful_from(attempt: _Attempt, report: AttemptReport, ended_at: float) -> float:
    """See `ProcessEnd.graceful_from`. The runner enforces timeouts without notifying this class."""
    spec, signalled_at = attempt.job.spec, attempt.signalled_at
    if report.reason == "timeout" and report.started_ms is not None:
        signalled_at = _monotonic(report.started_ms) + (spec.timeout_seconds or math.inf)
    is_graceful = report.signal != SIGKILL and ended_at < signalled_at + spec.grace_seconds
    return signalled_at if is_graceful else math.inf


def _monotonic(unix_ms: int) -> float:
    return time.monotonic() - max(time.time() - unix_ms / 1000, 0.0)


def _has_entries(folder: str) -> bool:
    try:
        with os.scandir(folder) as entries:
            return next(entries, None) is not None
    except OSError:
        return os.path.lexists(folder)  # the job replaced it or made it unreadable, which its result reports
