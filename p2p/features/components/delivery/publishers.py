"""Watches the followed folders of this node's attempts, and announces their editions to the leader."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import deque
from contextlib import suppress
from functools import partial

from coordination.leader.components.following import FINAL, Announcement, Ticket
from p2p.features.components.delivery.releases import Releases
from p2p.features.components.delivery.source_folder import SourceFolder, StoredEdition
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import BadPart
from p2p.snapshots.instant import Postponed
from p2p.snapshots.listing.places import OneFolder
from p2p.snapshots.storing.files import ChangedSinceListing
from p2p.system.tasks import cancel_all, wait_for_event
from p2p.transfer.tree import BadTree
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.hooks import AttemptHook
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.snapshots.job_snapshots import FOLLOWED_SLOT_SECONDS, JobSnapshots

log = logging.getLogger(__name__)

ANNOUNCE_SECONDS = 1.0
ANNOUNCEMENTS_PER_SECOND = 200  # of all copies of a component, without those of new editions
HOLDING_SECONDS = 0.1  # between two checks for the snapshot that held games wait for
TICKETS = 1_000  # remembered
ERROR_SECONDS = 10.0


class Publishers(AttemptHook):
    def __init__(self, files: NodeFiles, leader: DispatcherClient, snapshots: JobSnapshots) -> None:
        self._files = files
        self._new = partial(_Publisher, files, leader, snapshots)
        self._by_attempt: dict[Key, list[_Publisher]] = {}

    async def before_start(self, job: LocalJob) -> None:
        for publisher in self._start(job):
            await publisher.is_known.wait()

    def watch(self, job: LocalJob) -> None:
        if job.spec.followed and job.key not in self._by_attempt:  # it was adopted
            self._start(job)

    async def after_completion(self, job: LocalJob) -> None:
        self.watch(job)
        for publisher in self._by_attempt.get(job.key, ()):
            try:
                await publisher.finish()
            except Exception:  # the result must not be held up
                log.exception("the last edition of job %s", job.id)

    def _start(self, job: LocalJob) -> list[_Publisher]:
        publishers = self._by_attempt[job.key] = [self._new(job, path) for path in job.spec.followed]
        self._files.spawn(self._run(job, publishers), f"publish-{job.id}")
        return publishers

    async def _run(self, job: LocalJob, publishers: list[_Publisher]) -> None:
        try:
            await asyncio.gather(*(publisher.run() for publisher in publishers))
        finally:
            self._by_attempt.pop(job.key, None)


class _Publisher:
    """Makes and announces the editions of one folder of one attempt.

    `is_known` is set after the first announcement, which asks the leader to make followers wait for these editions.
    """

    def __init__(
        self, files: NodeFiles, leader: DispatcherClient, snapshots: JobSnapshots, job: LocalJob, path: str
    ) -> None:
        self._files = files
        self._leader = leader
        self._snapshots = snapshots
        self._job = job
        self._path = path
        self.is_known = asyncio.Event()
        self._has_news = asyncio.Event()
        self._scanning = asyncio.Lock()
        self._announcing = asyncio.Lock()
        self._folder: SourceFolder | None = None
        self._releases: Releases | None = None
        self._made: StoredEdition | None = None  # the edition for followers
        self._number = 0  # of that edition; a time, so that it also increases when the node restarts
        self._number_at_leader = 0
        self._current_at = -math.inf
        self._late = ""
        self._due_at = -math.inf
        self._tickets = deque[tuple[float, Ticket]](maxlen=TICKETS)  # each with the time of its arrival
        self._stored: set[str] = set()
        self._kept: set[str] = set()  # those of them that are released or held

    async def run(self) -> None:
        """Lasts until the attempt's files have been stored, so that `finish` can be called."""
        job = self._job
        watching = self._files.spawn(self._watch(), f"editions-{job.id}")
        copies = job.spec.array["size"] if job.spec.array else 1
        try:
            while not job.ended or self._snapshots.is_watching(job):
                self._has_news.clear()
                await self._announce()
                await wait_for_event(self._has_news, max(ANNOUNCE_SECONDS, copies / ANNOUNCEMENTS_PER_SECOND))
            await cancel_all([watching])
            if self._folder is not None:
                await self._files.run(self._folder.close)
        finally:
            await cancel_all([watching])

    async def _watch(self) -> None:
        while not self._job.ended:
            try:
                async with self._scanning:
                    delay = await self._step()
            except Exception as error:  # followers must hear of it
                log.exception("the followed folder %r of job %s", self._path, self._job.id)
                self._late = f"an internal error has occurred: {error!r}"
                delay = ERROR_SECONDS
            await self._pause(delay)

    async def _pause(self, seconds: float) -> None:
        """Ends early if a snapshot is recorded while games are held."""
        until, recorded_at = time.monotonic() + seconds, self._snapshots.recorded_at(self._job)
        is_holding = self._releases is not None and self._releases.needs_at is not None
        while (left := until - time.monotonic()) > 0 and self._snapshots.recorded_at(self._job) == recorded_at:  # noqa: ASYNC110
            await asyncio.sleep(min(left, HOLDING_SECONDS) if is_holding else left)

    async def _open(self) -> SourceFolder:
        if self._folder is None:
            parts = await self._snapshots.observe(self._job, OneFolder(self._job, self._path))
            self._folder = await self._files.run(SourceFolder, self._path, *parts)
            self._releases = Releases(self._path, self._folder)
        self._folder.capture.other_nodes = self._snapshots.other_nodes()
        return self._folder

    async def _step(self) -> float:
        job = self._job
        if job.ended:
            return 0.0
        folder = await self._open()
        before = folder.newest
        delay = await self._files.run(folder.step, self._due_at - time.monotonic())
        self._late = folder.lateness()
        made = folder.newest
        if made is None:
            return delay
        self._stored.update(made.roots)
        if made is not before:  # the ranks of a gang have the same slots
            self._due_at = time.monotonic() + FOLLOWED_SLOT_SECONDS - time.time() % FOLLOWED_SLOT_SECONDS
        releases = self._releases
        assert releases is not None
        if releases.is_new(made) and not await self._is_trusted():
            return delay
        await self._files.run(self._pass_on, releases, made, self._snapshots.recorded_at(job))
        if releases.needs_at is not None:
            self._snapshots.request(job, releases.needs_at)
        self._late = self._late or releases.lateness()
        if (released := releases.released) is not None:
            self._stored.update(released.roots)
            if self._made is None or released.roots != self._made.roots:
                self._release(released)
            self._made, self._current_at = released, releases.current_at
        if (kept := releases.roots() | set(made.roots)) != self._kept:
            self._kept = kept
            self._files.spawn(self._discard_old(), f"old-editions-{job.id}")
        return delay

    @staticmethod
    def _pass_on(releases: Releases, made: StoredEdition, recorded_at: float) -> None:
        releases.note(made)
        releases.release(recorded_at)

    async def _is_trusted(self) -> bool:
        """A process that has been killed has no open files, so nothing shows which of them it was writing."""
        job = self._job
        if job.pid is not None and not await self._files.run(self._snapshots.is_alive, job):
            return False
        return bool(await self._snapshots.gpu_faults.trusted([job]))

    def _release(self, made: StoredEdition) -> None:
        self._made = made
        self._number = max(self._number + 1, time.time_ns() // 1_000_000)
        self._files.on_change()
        self._has_news.set()

    async def finish(self) -> None:
        """If this fails, followers get the files from the attempt's last snapshot."""
        async with self._scanning:
            folder = await self._open()
            with suppress(ChangedSinceListing, Postponed, BadTree, BadPart, OSError):
                if await self._files.run(folder.finish) and folder.newest is not None:
                    self._release(folder.newest)
                    self._number = FINAL
                    self._current_at = math.inf
                    self._late = ""
                    await self._announce()

    async def _discard_old(self) -> None:
        old = self._stored - self._kept
        self._stored -= old
        needed = await self._files.old.discard(old)
        self._stored |= needed

    async def _announce(self) -> None:
        async with self._announcing:
            with suppress(*NO_ANSWER):
                receipt = await self._leader.announce_edition(self._files.node, self._announcement())
                self._tickets.append((time.monotonic(), receipt.ticket))
                self._number_at_leader = receipt.number
        self.is_known.set()

    def _announcement(self) -> Announcement:
        job, made = self._job, self._made
        announcement = Announcement(*job.key, job.rank, self._path, late=job.reportable(self._late))
        if made is None:
            return announcement
        while len(self._tickets) > 1 and self._tickets[1][0] <= self._current_at:
            self._tickets.popleft()
        if self._tickets and self._tickets[0][0] <= self._current_at:
            announcement = announcement._replace(ticket=self._tickets[0][1])
        now = time.monotonic()
        return announcement._replace(
            number=self._number,
            roots=() if self._number == self._number_at_leader else made.roots,
            largest=job.reportable(made.largest),
            settled_ms=round((now - made.period.since) * 1000),
            unchanged_ms=round((now - made.period.until) * 1000),
        )
