"""Stores the logs and curves of this node's attempts on several nodes, and records them in the queue.

An attempt's result waits until its logs are stored, unless they are empty. Attempts that finish together share a tree.
`p2p.worker.logs.log_trees` has the format, and docs/internals/logs.md the design.

A running attempt's logs are first copied after 10 to 15 s, and then every 30 s if they have grown.

If no other node takes a copy, the tree is recorded with one, the job gets a warning, and the leader arranges another
when it can. If the store is full, the result does not wait, and storing is retried for `GIVE_UP_SECONDS`.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from coordination import job_warnings
from coordination.errors import Refused
from coordination.queue.commands import AttemptLog
from coordination.queue.tables.logs import EMPTY
from coordination.retries import STEADY
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.additions import TreeAddition
from p2p.filestore.storing.store import Missing
from p2p.runner.client import AttemptReport
from p2p.system.tasks import cancel_all, run_periodically, spawn, wait_for_event
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.logs.empty_logs import EmptyLogs
from p2p.worker.logs.log_trees import LogFileState, TreeWriter, written_in
from p2p.worker.logs.pending_logs import LogSource, PendingLogs

log = logging.getLogger(__name__)

FIRST_COPY_SECONDS, COPY_SECONDS = 10.0, 30.0  # a running attempt's age at its first copy, and the interval
LOOK_SECONDS = 5.0
BATCH_ATTEMPTS, BATCH_BYTES = 1_000, 2 << 20
OWN_TREE_BYTES = 256 << 10  # larger logs are not batched, so that deleting their job frees their space
MOST_AT_ONCE = 4  # batches
RETRY_SECONDS, GIVE_UP_SECONDS = 15.0, 600.0
_NOT_NOW = (429, 503)

Record = Callable[[str, str, Sequence[AttemptLog]], Awaitable[None]]


@dataclass(slots=True)
class _Task:
    """A pending copy. Times are monotonic."""

    source: LogSource
    due_at: float
    waiters: list[Callable[[], None]] = field(default_factory=list)
    failed_at: float = math.inf  # for the first time
    is_busy: bool = False


@dataclass(slots=True)
class _Periodic:
    """The last copy of a running attempt."""

    files: list[LogFileState]
    at: float  # monotonic
    root: str = ""
    nodes: Collection[str] = ()


class FinishedLogs(NamedTuple):
    job: LocalJob
    report: AttemptReport
    names: Collection[str]  # see `written_in`


class Noted(NamedTuple):
    """The logs of finished attempts."""

    awaited: dict[LogSource, list[LogFileState]]
    empty: list[AttemptLog]


class _Found(NamedTuple):
    task: _Task
    folder: str
    files: list[LogFileState]


class JobLogs:
    """Use on the event loop, except for methods that block. Logs are stored only while `run` is running."""

    def __init__(
        self,
        files: NodeFiles,
        allocations: Allocations,
        record: Record,
        stream_bytes: int | None = None,
    ) -> None:
        """`record` records a tree at the leader. `stream_bytes` limits what is stored of each log."""
        self._stream_bytes = stream_bytes
        self._files, self._allocations, self._record = files, allocations, record
        self._pending = PendingLogs(files.store.folder / "pending-logs")
        self.empty = EmptyLogs(partial(self._record_patiently, EMPTY))
        self._tasks: dict[Key, _Task] = {}
        self._periodic: dict[Key, _Periodic] = {}
        self._replaced: dict[str, Collection[str]] = {}  # periodic trees to delete, and the nodes that have them
        self._batches: set[asyncio.Task[None]] = set()
        self._is_running = False
        self._is_loaded = False
        self._wake, self._progress = asyncio.Event(), asyncio.Event()
        self._wake_at = math.inf

    @property
    def unstored(self) -> Collection[Key]:
        return self._tasks.keys()

    # -- finished attempts ---------------------------------------------------------------------------------------------

    def note(self, ended: Sequence[FinishedLogs]) -> Noted:
        """Finds the logs for `take`. Blocks."""
        noted = Noted({}, [])
        for job, report, names in ended:
            if files := written_in(job.directory, names):
                source = LogSource(job.id, job.attempt, job.rank, final=report.reason != "machine_restarted")
                noted.awaited[source] = files
            elif (names or os.access(job.directory, os.R_OK)) and (item := self.empty.item_of(job, report)):
                noted.empty.append(item)
        return noted

    def take(self, noted: Noted, then: Callable[[Key], None]) -> None:
        """Starts to store the awaited logs in this iteration of the event loop, to send them with the outputs.
        Calls `then` for each of them on success or failure."""
        self.empty.add(noted.empty)
        found = []
        for source, files in noted.awaited.items():
            task = self._add(source, partial(then, source.key))
            found.append(_Found(task, self._allocations.directory_of(*source.key), files))
        if self._is_running:
            self._begin(found)

    def _add(self, source: LogSource, then: Callable[[], None] | None = None) -> _Task:
        due_at = time.monotonic()
        earlier = self._tasks.get(source.key)
        waiters = [*(earlier.waiters if earlier is not None else ()), *([then] if then is not None else ())]
        task = self._tasks[source.key] = _Task(source, due_at, waiters)
        if due_at < self._wake_at:
            self._wake_at = due_at
            self._wake.set()
        return task

    async def flush(self) -> None:
        """Returns when everything that attempts have written so far is stored. The caller sets the time limit."""
        await self.load()
        await self._copy_running(everything=True)
        for task in self._tasks.values():
            task.due_at = 0.0
        self._wake.set()
        waiting = list(self._tasks)
        while any(key in self._tasks for key in waiting):
            self._progress.clear()
            await self._progress.wait()
        await self.empty.flush()

    async def load(self) -> None:
        """Resumes what was pending when this node stopped."""
        if not self._is_loaded:
            for source in await asyncio.to_thread(self._pending.load):
                self._tasks.setdefault(source.key, _Task(source, 0.0))
            self._is_loaded = True

    # -- scheduling ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        await self.load()
        self._is_running = True
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._copy_periodically(), name="logs-periodic")
                group.create_task(self.empty.run(), name="logs-empty")
                await self._begin_when_due()
        finally:
            self._is_running = False
            await cancel_all(self._batches)

    async def _begin_when_due(self) -> None:
        while True:
            self._wake.clear()
            now = time.monotonic()
            idle = [task for task in self._tasks.values() if not task.is_busy]
            self._wake_at = min((task.due_at for task in idle), default=math.inf)
            seconds = self._wake_at - now if len(self._batches) < MOST_AT_ONCE else math.inf
            if seconds > 0:
                await wait_for_event(self._wake, seconds if seconds < math.inf else None)
                continue
            await self._begin_ready(idle, now)

    async def _begin_ready(self, idle: list[_Task], now: float) -> None:
        ready = [task for task in idle if task.due_at <= now]
        ready.sort(key=lambda task: (not task.waiters, task.due_at))
        self._begin(await asyncio.to_thread(self._look, ready[:BATCH_ATTEMPTS]))

    def _begin(self, found: list[_Found]) -> None:
        for batch in _batches(found)[: MOST_AT_ONCE - len(self._batches)]:
            for attempt in batch:
                attempt.task.is_busy = True
            keeping = spawn(self._batches, self._keep(batch), name="logs-batch")
            keeping.add_done_callback(partial(self._release, batch))

    def _look(self, tasks: list[_Task]) -> list[_Found]:
        folders = [self._allocations.directory_of(*task.source.key) for task in tasks]
        return [_Found(task, folder, written_in(folder)) for task, folder in zip(tasks, folders, strict=True)]

    def _release(self, batch: list[_Found], _: asyncio.Task[None]) -> None:
        for logs in batch:
            logs.task.is_busy = False
        self._wake.set()

    async def _copy_periodically(self) -> None:
        async def copy() -> None:
            await self._copy_running(everything=False)
            replaced, self._replaced = self._replaced, {}
            if replaced:
                with suppress(*TRANSIENT_ERRORS):  # on failure they are deleted later, like any unused tree
                    await self._files.old.discard(list(replaced), set[str]().union(*replaced.values()))

        await run_periodically(copy, LOOK_SECONDS, wait_first=True)

    async def _copy_running(self, *, everything: bool) -> None:
        """Schedules copies of the running attempts that have written something since their last one."""
        jobs, now = self._allocations.jobs, time.monotonic()
        self._periodic = {key: last for key, last in self._periodic.items() if key in jobs or key in self._tasks}
        due = [job for job in jobs.values() if job.is_running and (everything or self._is_due(job))]
        if not due:
            return
        written = await asyncio.to_thread(lambda: [written_in(job.directory) for job in due])
        for job, files in zip(due, written, strict=True):
            last = self._periodic.setdefault(job.key, _Periodic([], now))
            if files and files != last.files and not job.ended and (everything or job.key not in self._tasks):
                last.at = now
                self._add(LogSource(job.id, job.attempt, job.rank, final=False))

    def _is_due(self, job: LocalJob) -> bool:
        last = self._periodic.get(job.key)
        if last is not None and last.files:
            return time.monotonic() - last.at >= COPY_SECONDS - LOOK_SECONDS / 2
        return time.time() - (job.started_ms or 0) / 1000 >= FIRST_COPY_SECONDS

    # -- one batch -----------------------------------------------------------------------------------------------------

    async def _keep(self, batch: list[_Found]) -> None:
        try:
            if written := [logs for logs in batch if logs.files]:
                await self._store(written)
        except Exception as error:
            is_expected = isinstance(error, OSError | Missing | Refused)
            log.warning("the logs of %d attempts are not stored yet: %s", len(batch), error, exc_info=not is_expected)
            self._warn(batch, f"they could not be stored ({error}), so only {self._allocations.node} had them")
            if awaited := [attempt.task.source for attempt in batch if attempt.task.waiters]:
                await asyncio.to_thread(self._pending.add, awaited)  # their results no longer wait
            batch = self._postpone(batch)
        if listed := [attempt.task.source for attempt in batch if attempt.task.source in self._pending]:
            await asyncio.to_thread(self._pending.remove, listed)
        done = [logs.task for logs in batch if self._tasks.get(logs.task.source.key) is logs.task]
        for task in done:
            del self._tasks[task.source.key]
            _notify(task)
        self._progress.set()

    def _warn(self, batch: list[_Found], problem: str) -> None:
        """Adds a warning to the results that wait for this batch. The leader warns about the others."""
        for logs in batch:
            job = self._allocations.jobs.get(logs.task.source.key)
            if job is not None and logs.files and logs.task.waiters:
                job.log_warnings = [job_warnings.FEW_LOG_COPIES(f"{problem}. To free space, see p2pctl files usage")]

    def _postpone(self, batch: list[_Found]) -> list[_Found]:
        """Schedules a retry and releases the waiting results. Returns the attempts that are given up."""
        now = time.monotonic()
        for logs in batch:
            logs.task.due_at, logs.task.failed_at = now + RETRY_SECONDS, min(logs.task.failed_at, now)
            if self._tasks.get(logs.task.source.key) is logs.task:
                _notify(logs.task)
        given_up = [logs for logs in batch if now - logs.task.failed_at >= GIVE_UP_SECONDS]
        for logs in given_up:
            log.warning("the logs of job %s, attempt %d stay only in %s", *logs.task.source.key, logs.folder)
        return given_up

    async def _store(self, batch: list[_Found]) -> None:
        files = self._files
        addition, items = await files.run(self._write, batch)
        await files.additions.add(addition)
        root = addition.tree.root
        files.on_change()
        earlier = [last for logs in batch if (last := self._periodic.get(logs.task.source.key)) is not None]
        near = {node for last in earlier for node in last.nodes}  # these have the segments already
        is_awaited = any(logs.task.waiters for logs in batch)
        copies = files.settings.copies if is_awaited else min(files.settings.copies, 2)  # the leader adds more
        nodes, _, refusals = await files.replicate(root, copies, near, of=[logs.task.source.key for logs in batch])
        if refusals:
            self._warn(batch, f"they were only on {', '.join(nodes)} ({job_warnings.first_of(refusals)})")
        await self._record_patiently(root, items)
        for logs in batch:
            if (last := self._periodic.get(logs.task.source.key)) is not None:
                if last.root:
                    self._replaced[last.root] = last.nodes
                last.files, last.root, last.nodes = logs.files, root, nodes

    def _write(self, batch: list[_Found]) -> tuple[TreeAddition, list[AttemptLog]]:
        now_ns, items = time.time_ns(), []
        with TreeWriter(self._files.store, self._stream_bytes) as writer:
            for task, folder, files in batch:
                job, attempt, rank, final = task.source
                # After a power cut, the files may be older than their last periodic copy, which must then stay.
                is_running = (local := self._allocations.jobs.get((job, attempt))) is not None and not local.ended
                at_ns = now_ns if final or is_running else min(max(file.mtime_ns for file in files), now_ns)
                size = writer.add(job, attempt, folder, files, local.mask if local is not None else None)
                items.append(AttemptLog(job, attempt, rank, size, max(at_ns, 0) // 1_000_000, final))
            return writer.finish(now_ns, self._files.make_room), items

    async def _record_patiently(self, root: str, items: list[AttemptLog]) -> None:
        """Waits for a leader, as results do. Raises Refused if the leader rejects the record."""

        def is_transient(error: Exception) -> bool:
            return error.status in _NOT_NOW if isinstance(error, Refused) else isinstance(error, NO_ANSWER)

        async def sleep_and_touch(seconds: float) -> None:
            await asyncio.sleep(seconds)
            if root != EMPTY:
                await self._files.run(self._files.store.touch, root)  # or the tree would be deleted as unused

        await STEADY.retry_async(
            lambda: self._record(self._allocations.node, root, items), on=is_transient, sleep=sleep_and_touch
        )


def _notify(task: _Task) -> None:
    waiters, task.waiters = task.waiters, []
    for waiter in waiters:
        waiter()


def _batches(found: list[_Found]) -> list[list[_Found]]:
    """Groups attempts into trees, in the order of each tree's first attempt."""
    batches: list[list[_Found]] = []
    shared: list[_Found] = []
    total = 0
    for logs in found:
        size = sum(OWN_TREE_BYTES if file.is_cut else file.size for file in logs.files)
        if size >= OWN_TREE_BYTES:
            batches.append([logs])
            continue
        if not shared or total + size > BATCH_BYTES:
            shared, total = [], 0
            batches.append(shared)
        shared.append(logs)
        total += size
    return batches
