"""Fetches the files of jobs that may move to this node, as `coordination.leader.placing.next_hosts` hints.

A prefetch gets no secret, builds nothing, creates no folder for the job, and uses only space that is free. It shares
its downloads with the real attempt, which does whatever is still missing and reports any problem.

It never downloads from a suspected node. It also pulls the image, and prepares overlays and private copies
(`p2p.filestore.storing.ready_copies`). When a hint is withdrawn, the downloads stop and those copies are deleted.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Awaitable
from dataclasses import dataclass, field

from coordination.errors import in_words
from coordination.leader.placing.next_hosts import MOST_PER_HOST, Hint
from coordination.retries import SLOW
from p2p.filestore.fetching.priorities import Priority
from p2p.filestore.freeing.cleaner import NoRoom, size_text
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Missing
from p2p.system.tasks import cancel_all, run_periodically, spawn
from p2p.transfer.download import Unavailable
from p2p.transfer.tree import Tree
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.credentials import unsealing
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.folders import overlays
from p2p.worker.hooks import AttemptHook, CannotStart, WorkerHooks
from p2p.worker.inputs.copies import LARGE_BYTES, REUSED_BYTES, disk_bytes
from p2p.worker.inputs.input_times import TimesReader
from p2p.worker.inputs.work_folder import NotPrepared, WorkFolders
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.prefetching import spare_models
from p2p.worker.snapshots import restoring
from p2p.worker.workspace import mount_rules

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
LINGER_SECONDS = 1.5  # a hint may be withdrawn just before the job's claim arrives
AT_ONCE = 2  # jobs
FREE_SHARE = 0.5  # of the free space that prefetches may take
EXPECTED_ERRORS = (CannotStart, NotPrepared, Unavailable, Missing, OSError, *NO_ANSWER)


@dataclass
class _Space:
    promised: int = 0  # bytes that prefetches are writing


@dataclass
class Prefetch:
    """The work for one hint, and the `hooks.Ahead` of its job."""

    files: NodeFiles
    space: _Space
    hint: Hint
    job: LocalJob
    hinted_at: float = field(default_factory=time.monotonic)
    is_claimed: bool = False  # its attempt is here, and makes the remaining copies itself
    stop: threading.Event = field(default_factory=threading.Event)
    roots: set[str] = field(default_factory=set)  # that it has begun to download
    copied: list[Tree] = field(default_factory=list)

    @property
    def is_spare(self) -> bool:
        return self.hint.is_spare

    async def bring(self, root: str, *, is_snapshot: bool = False) -> None:
        if self.files.store.has(root):
            return
        if not set((await self.files.leader.holders([root])).get(root, ())).difference(self.hint.suspected):
            raise Unavailable(f"no node that responds has the files {root[:12]}")
        size, caches = await self.files.data_bytes_of(root), self.files.caches
        if self.is_spare and caches.used_bytes + size > caches.limit_bytes:
            raise NoRoom(f"{size_text(size)} would displace other caches")
        await self._promise(size)
        self.roots.add(root)
        try:
            if is_snapshot:
                await restoring.bring_tree(self.files, self.job, root)
            else:
                await self.files.ensure(root, priority=Priority.REPAIR if self.is_spare else Priority.NORMAL)
        finally:
            self.space.promised -= size

    async def copy(self, tree: Tree) -> None:
        # Root must not move its files into a folder that a job user controls.
        if self.job.user is not None or (size := disk_bytes(tree, self.files.store)) < REUSED_BYTES:
            return
        await self._promise(size)
        try:
            if not self.is_claimed:
                self.copied.append(tree)
                await self.files.run(self.files.store.ready.make, tree, self.job.folder.parent, self.stop)
        finally:
            self.space.promised -= size

    async def _promise(self, size: int) -> None:
        free = await self.files.free_bytes()
        if free is not None and self.space.promised + size > free * FREE_SHARE:
            raise NoRoom(f"{size_text(size)} would take too much of the {size_text(free)} that are free")
        self.space.promised += size

    async def undo(self) -> None:
        """Stops the downloads that no attempt shares, and deletes the unused copies. Complete trees stay."""
        self.stop.set()
        self.job.enter(Phase.ENDED)
        for root in self.roots:
            self.files.fetches.end_unwanted(root)
        for tree in self.copied:
            await self.files.run(self.files.store.ready.discard, tree)


class Prefetcher(AttemptHook):
    """Use on the event loop."""

    def __init__(
        self,
        dispatcher: DispatcherClient,
        files: NodeFiles,
        work: WorkFolders,
        allocations: Allocations,
        hooks: WorkerHooks,
    ) -> None:
        self._dispatcher, self._files, self._work = dispatcher, files, work
        self._allocations, self._hooks = allocations, hooks
        self._current: dict[str, tuple[Prefetch, asyncio.Task[None]]] = {}  # by job
        self._spares: set[asyncio.Task[None]] = set()
        self._turns, self._spare_turn, self._space = asyncio.Semaphore(AT_ONCE), asyncio.Semaphore(1), _Space()

    async def prepare(self, job: LocalJob) -> None:
        if job.id in self._current:
            self._current[job.id][0].is_claimed = True

    async def run(self) -> None:
        async def follow_hints() -> None:
            if not self._current:
                await self._dispatcher.has_hints.wait()
            self._dispatcher.has_hints.clear()
            await self._follow(await self._hints())

        try:
            await run_periodically(follow_hints, POLL_SECONDS)
        finally:
            await cancel_all(self._spares)
            for job_id in list(self._current):
                await self._withdraw(job_id)

    async def _hints(self) -> list[Hint]:
        return await SLOW.retry_async(lambda: self._dispatcher.hints(self._allocations.node), on=NO_ANSWER)

    async def _follow(self, hints: list[Hint]) -> None:
        for hint in hints:
            job_id = hint.job["id"]
            if hint.is_spare:
                if len(self._spares) < MOST_PER_HOST:
                    spawn(self._spares, self._fetch_spare(self._new(hint)), name=f"spare-for-{job_id}")
                continue
            if job_id in self._current and self._current[job_id][0].hint.job != hint.job:
                await self._withdraw(job_id)  # it has another snapshot
            if job_id not in self._current:
                prefetch = self._new(hint)
                self._current[job_id] = prefetch, asyncio.create_task(self._fetch(prefetch), name=f"prefetch-{job_id}")
            self._current[job_id][0].hinted_at = time.monotonic()
        preparing = {job.id for job in self._allocations.jobs.values() if job.phase is Phase.PREPARING}
        for job_id, (prefetch, _) in list(self._current.items()):
            if time.monotonic() - prefetch.hinted_at >= LINGER_SECONDS and not (
                prefetch.is_claimed and job_id in preparing
            ):
                await self._withdraw(job_id)

    def _new(self, hint: Hint) -> Prefetch:
        spec = ClaimedSpec(unsealing.without_sealed(hint.job))
        job = self._allocations.local_job(hint.job["id"], hint.job["attempt"], spec)
        return Prefetch(self._files, self._space, hint, job)

    async def _withdraw(self, job_id: str) -> None:
        prefetch, task = self._current.pop(job_id)
        await cancel_all([task])
        await prefetch.undo()

    # -- one job -----------------------------------------------------------------------------------------------------

    async def _fetch(self, prefetch: Prefetch) -> None:
        async with self._turns:
            parts = {"snapshot": self._snapshot, "environment": self._environment, "inputs": self._inputs}
            times = await asyncio.gather(*(_timed(prefetch, name, part(prefetch)) for name, part in parts.items()))
            if all(times):
                log.info("job %s: its files were prefetched (%s)", prefetch.job.id, ", ".join(times))

    async def _fetch_spare(self, prefetch: Prefetch) -> None:
        async with self._spare_turn:
            if not prefetch.hint.job.get("image"):
                await _timed(prefetch, "environment", self._environment(prefetch))
            if self._files.settings.share_urls:
                await _timed(prefetch, "models", spare_models.copy(self._work.cache, prefetch.job, prefetch))

    async def _snapshot(self, prefetch: Prefetch) -> None:
        roots = [member["root"] for snapshot in prefetch.job.spec.snapshots for member in snapshot["members"]]
        brought = await asyncio.gather(
            *(prefetch.bring(root, is_snapshot=True) for root in roots), return_exceptions=True
        )
        for error in filter(None, brought):
            raise error
        for root in roots:
            await prefetch.copy(await self._files.run(self._files.listed, root))

    async def _environment(self, prefetch: Prefetch) -> None:
        """In this order, because the key of an environment depends on the image and the working directory."""
        for hook in self._hooks.attempts:
            await hook.prefetch(prefetch.job)
        if (root := prefetch.job.spec.working_dir) is not None:
            await prefetch.bring(root)
            await self._hooks.setup.prefetch(prefetch.job, prefetch)
            if not prefetch.is_spare:
                await prefetch.copy(await self._files.run(self._files.listed, root))

    async def _inputs(self, prefetch: Prefetch) -> None:
        job = prefetch.job
        for given in (*job.spec.inputs.values(), *job.spec.in_place_sources):
            of_sources = (root for ranks in given.get("trees", {}).values() for root in ranks.values())
            for root in filter(None, [given.get("root"), *of_sources]):
                await prefetch.bring(root)
        for path, root in (await self._work.input_roots(job)).items():
            tree = await self._files.run(self._files.listed, root)
            if not await self._files.run(self._prepare_overlay, job, path, tree):
                await prefetch.copy(tree)

    def _prepare_overlay(self, job: LocalJob, path: str, tree: Tree) -> bool:
        """Returns whether the input will be mounted. Blocks."""
        mode = mount_rules.mode_of(job)
        is_wanted = mode == "overlay" or (mode == "auto" and disk_bytes(tree, self._files.store) >= LARGE_BYTES)
        if not is_wanted or mount_rules.obstacle_to_input(job, path, tree, mode):
            return False
        times = TimesReader(self._files.store).of_input(job.spec.inputs.get(path, {}), tree)
        return overlays.can_mount(self._files.store.shared_folder(tree, times).resolve(), job.folder.parent)


async def _timed(prefetch: Prefetch, name: str, work: Awaitable[None]) -> str:
    """Returns the name and duration of the work, or "" if it fails."""
    began = time.monotonic()
    try:
        await work
    except Exception as error:
        is_bug = not isinstance(error, EXPECTED_ERRORS)
        log.warning("job %s: cannot prefetch its %s: %s", prefetch.job.id, name, in_words(error), exc_info=is_bug)
        return ""
    return f"{name} {time.monotonic() - began:.1f} s"
