"""Offers the saves of this node's services to the leader, once other nodes have their copies.

The leader recognizes a save that it has had, so an offer is simply repeated after any doubt. While a reader of the
versions is too far behind, the service's processes are stopped with SIGSTOP, so that it stays loaded. The pauses of
`p2p.runner.pauses` would not do, because they end when the node restarts.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import time
from collections.abc import Callable, Sequence

from coordination.errors import Refused
from coordination.job_warnings import NOT_PUBLISHED
from coordination.jobs.values import file_times
from coordination.queue.commands import SavedPath
from p2p.features.versions.save_times import SCAN_SECONDS
from p2p.features.versions.saves import MOST_AT_ONCE, ServiceSaves
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import BadPart
from p2p.runner.confinement.behalf import thread_time
from p2p.runner.linux.processes import signal_exactly
from p2p.snapshots.instant import Postponed
from p2p.snapshots.listing.places import DeclaredOutputs
from p2p.snapshots.storing.files import ChangedSinceListing
from p2p.transfer.download import Unavailable
from p2p.transfer.tree import BadTree
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.hooks import AttemptHook
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.snapshots.job_snapshots import JobSnapshots

log = logging.getLogger(__name__)

SCAN_SHARE = 0.03  # of one core
POLL_SECONDS = 2.0  # to learn whether to pause, while there is nothing to offer
GATHER_SECONDS = 2.0  # between offers of saves, because each costs all nodes about as much as one with several
AGAIN_SECONDS = 5.0  # after a failure
LAST_OFFER_SECONDS = 30.0  # how long the saves of a program that has exited wait for a leader


class Publishing(AttemptHook):
    def __init__(self, files: NodeFiles, leader: DispatcherClient, snapshots: JobSnapshots) -> None:
        self._files, self._leader, self._snapshots = files, leader, snapshots
        self._by_attempt: dict[Key, _Publisher] = {}

    def watch(self, job: LocalJob) -> None:
        if job.spec.published and job.key not in self._by_attempt:
            self._by_attempt[job.key] = _Publisher(self._files, self._leader, self._snapshots, job)
            self._files.spawn(self._run(job), f"publish-{job.id}")

    async def after_service(self, job: LocalJob, *, is_successful: bool) -> None:
        self.watch(job)
        if (publisher := self._by_attempt.get(job.key)) is not None:
            await publisher.finish(is_successful=is_successful)

    async def _run(self, job: LocalJob) -> None:
        try:
            await self._by_attempt[job.key].run()
        finally:
            del self._by_attempt[job.key]


class _Publisher:
    def __init__(self, files: NodeFiles, leader: DispatcherClient, snapshots: JobSnapshots, job: LocalJob) -> None:
        self._files, self._leader, self._snapshots, self._job = files, leader, snapshots, job
        self._turns = asyncio.Lock()
        self._saves: ServiceSaves | None = None
        self._asked_at = self._offered_at = float("-inf")
        self._pause: str | None = None  # the reason; None until the leader has responded
        self._scan_seconds = 0.0
        self._problem = ""  # of the last offer

    async def run(self) -> None:
        """Lasts until the attempt's files have been stored, so that `finish` can be called."""
        job = self._job
        while not job.is_ending:
            delay = max(SCAN_SECONDS, self._scan_seconds / SCAN_SHARE)
            await asyncio.sleep(delay if await self._guarded(self._scan) else AGAIN_SECONDS)
        if self._pause:
            await self._files.run(self._signal, signal.SIGCONT)
        while not job.ended or self._snapshots.is_watching(job):  # noqa: ASYNC110
            await asyncio.sleep(SCAN_SECONDS)
        if self._saves is not None:
            await self._files.run(self._saves.close)

    async def finish(self, *, is_successful: bool) -> None:
        """Publishes the last saves of a program that has exited. After an interruption it does not wait for a leader,
        because the last snapshot is more urgent."""
        find = ServiceSaves.after_exit if is_successful else ServiceSaves.after_interruption
        self._pause, self._problem = "", ""
        until = time.monotonic() + (LAST_OFFER_SECONDS if is_successful else 0)
        while (has_worked := await self._guarded(find)) or time.monotonic() < until:
            if self._saves is None or self._pause or self._problem or not await self._files.run(find, self._saves):
                return
            await asyncio.sleep(0 if has_worked else SCAN_SECONDS)

    async def _guarded(self, find: Callable[[ServiceSaves], list[bytes]]) -> bool:
        """Takes one turn, and returns whether it went well."""
        async with self._turns:
            try:
                await self._turn(find)
                return True
            except (*NO_ANSWER, ChangedSinceListing, Postponed) as error:
                if not (isinstance(error, Refused) and error.status in (403, 422)):
                    return not self._job.ended
                self._problem = f"the leader rejects its saves: {error.detail}"
            except (BadTree, BadPart, Unavailable, OSError) as error:
                self._problem = f"its node cannot store the new files: {error}"
            except Exception as error:  # publications must not end unnoticed
                log.exception("the outputs of service %s", self._job.id)
                self._problem = f"an internal error has occurred: {error!r}"
            finally:
                self._show()
        return False

    async def _turn(self, find: Callable[[ServiceSaves], list[bytes]]) -> None:
        saves, job = await self._open(), self._job
        paths = await self._files.run(find, saves) if self._pause == "" else []
        is_gathering = time.monotonic() - self._offered_at < GATHER_SECONDS and len(paths) < MOST_AT_ONCE
        if (is_gathering and not job.ended) or (not paths and time.monotonic() - self._asked_at < POLL_SECONDS):
            return
        stored = await self._files.run(saves.store, paths) if paths else []
        if stored and not await self._is_trusted(has_exited=find != self._scan):
            raise Postponed("the program has stopped, or its GPU has failed")
        await self._replicate(stored)
        self._asked_at = time.monotonic()
        if stored:
            self._offered_at = self._asked_at
        outcomes, keep, pause = await self._leader.publish(self._files.node, *job.key, stored)
        for saved, outcome in zip(stored, outcomes, strict=False):
            self._problem = outcome.problem
            if outcome.is_settled:
                saves.note_settled(saved, is_published=not outcome.problem)
        await self._set_pause(saves, pause)
        if keep and outcomes:
            await self._files.run(saves.delete_old, keep)
        if not all(outcome.is_settled for outcome in outcomes):
            await asyncio.sleep(AGAIN_SECONDS)

    async def _open(self) -> ServiceSaves:
        if self._saves is None:
            history = await self._leader.published_paths(self._files.node, *self._job.key)
            parts = await self._snapshots.observe(self._job, DeclaredOutputs(self._job))
            self._saves = await self._files.run(ServiceSaves, *parts, history)
        return self._saves

    def _scan(self, saves: ServiceSaves) -> list[bytes]:
        began = thread_time()
        try:
            return saves.scan()
        finally:
            self._scan_seconds = thread_time() - began

    async def _is_trusted(self, *, has_exited: bool) -> bool:
        """A program that is killed or told to stop closes its files, even in the middle of a save."""
        job = self._job
        is_running = not job.is_ending and await self._files.run(self._snapshots.is_alive, job)
        return (is_running or has_exited) and bool(await self._snapshots.gpu_faults.trusted([job]))

    async def _replicate(self, stored: Sequence[SavedPath]) -> None:
        roots = {root for saved in stored for root in (saved.root, file_times.root_of(saved.times)) if root}
        if roots:
            self._files.on_change()
            copies = await asyncio.gather(*(self._files.replicate(root, of=[self._job.key]) for root in roots))
            if not all(copy.nodes for copy in copies):
                raise Unavailable("they were deleted before another node had them")

    async def _set_pause(self, saves: ServiceSaves, pause: str) -> None:
        """The signal is repeated for processes that were just starting. A restarted node does not know of a pause."""
        earlier, self._pause = self._pause, pause
        if pause and not self._job.is_ending:
            await self._files.run(self._signal, signal.SIGSTOP)
        elif earlier != "" and await self._files.run(self._signal, signal.SIGCONT):
            saves.note_resumed()

    def _signal(self, number: int) -> bool:
        """Returns whether any process was in the other state."""
        processes = self._snapshots.members(self._job).processes()
        chosen = [process for process in processes if (process.state == "T") == (number == signal.SIGCONT)]
        for process in chosen:
            signal_exactly(process.pid, process.start, number)
        return bool(chosen)

    def _show(self) -> None:
        name = self._job.spec.publish or ""
        problem = self._problem or (self._saves.problem() if self._saves is not None else "")
        if self._pause:
            warnings = [NOT_PUBLISHED(f"it is paused, because {self._pause}", name=name, reason="paused")]
        elif problem:
            warnings = [NOT_PUBLISHED(f"{name} gets no version, because {problem}", name=name, reason="save")]
        else:
            warnings = []
        self._job.following.warnings[""] = warnings
