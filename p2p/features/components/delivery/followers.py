"""Keeps the followed folders of this node's attempts up to date. Each source is downloaded separately, so that a slow
or dead one delays no other."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from weakref import WeakValueDictionary

from coordination.causes import SOURCE_WENT_BACK
from coordination.job_warnings import NOT_DELIVERED, first_of
from coordination.leader.components.following import LATE_SECONDS, FolderOffer, FollowerNews, Poll, StateOrigin
from p2p.features.components.delivery.followed_folder import FollowedFolder
from p2p.features.components.delivery.in_snapshots import ReceivedFolders
from p2p.features.components.delivery.repetitions import SourceWentBack
from p2p.features.components.delivery.volumes import EditionReader
from p2p.filestore.node_files import NodeFiles
from p2p.system.tasks import cancel_all, wait_for_event
from p2p.transfer.tree import shown
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.hooks import AttemptHook
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.snapshots import restoring
from p2p.worker.snapshots.job_snapshots import JobSnapshots

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
AGAIN_SECONDS = 5.0  # after a failure
POLLS_PER_SECOND = 200  # of all copies of a component
TRIES_BEFORE_START = 2  # for a source that the attempt does not need
MOST_CHARS = 500  # of one problem

Kill = Callable[[LocalJob, str, str], Awaitable[None]]  # takes a cause and an error


class Followers(AttemptHook):
    def __init__(self, files: NodeFiles, leader: DispatcherClient, snapshots: JobSnapshots, kill: Kill) -> None:
        self._kill = kill
        self._files = files
        self._leader = leader
        self._snapshots = snapshots
        self._received = WeakValueDictionary[Key, ReceivedFolders]()

    def _folder(self, job: LocalJob, path: str) -> FollowedFolder:
        return FollowedFolder(job, path, self._snapshots.members(job))

    def received(self, job: LocalJob) -> ReceivedFolders:
        """Deliveries and snapshots share this object for as long as either lasts."""
        received = self._received.get(job.key)
        if received is None:
            folders = {path: self._folder(job, path) for path in job.spec.follows}
            received = ReceivedFolders(
                job, folders, self._files.store, self._files.make_room, self._snapshots.writers(job)
            )
            self._received[job.key] = received
        return received

    async def add_files(self, job: LocalJob) -> None:
        if job.spec.followed and not job.cwd.is_relative_to(job.folder):
            await self._files.run(job.make_folder)
            for path in job.spec.followed:
                await self._files.run(job.act, self._folder(job, path).mark_as_source)

    async def before_start(self, job: LocalJob) -> None:
        received = self.received(job)
        for path, folder in received.folders.items():
            job.doing = f"receiving the followed folder {path!r}"
            await self._files.run(job.make_folder)
            await self._files.run(job.act, folder.prepare)
            await self._start(received, path).may_start.wait()
            job.doing = ""

    def watch(self, job: LocalJob) -> None:
        if not job.following.last_checks:  # it was adopted
            for path in job.spec.follows:
                self._start(self.received(job), path).may_start.set()

    def _start(self, received: ReceivedFolders, path: str) -> _Follower:
        folder = received.folders[path]
        folder.job.following.last_checks.append(partial(folder.job.act, folder.last_warnings))
        follower = _Follower(self._files, self._leader, received, path, self._kill)
        self._files.spawn(follower.run(), f"follow-{folder.job.id}")
        return follower


@dataclass
class _Coming:
    """The editions of one copy, or of all ranks of a gang, from their offer to their delivery."""

    offers: list[FolderOffer]
    download: asyncio.Task[None]
    since: float = field(default_factory=time.monotonic)
    obstacle: str = ""


class _Follower:
    """Keeps one followed folder of one attempt up to date."""

    def __init__(
        self, files: NodeFiles, leader: DispatcherClient, received: ReceivedFolders, path: str, kill: Kill
    ) -> None:
        self._kill = kill
        self._files = files
        self._leader = leader
        self._received = received  # keeps it in `Followers._received`
        self._folder = received.folders[path]
        self._job = self._folder.job
        self._path = path
        self.may_start = asyncio.Event()
        self._arrived = asyncio.Event()
        self._has: dict[str, FolderOffer] = {}  # this and the next three are by the name of the source
        self._readers = defaultdict[str, EditionReader](partial(EditionReader, files.store))
        self._skipped: dict[str, Sequence[str]] = {}
        self._withheld: dict[str, dict[bytes, float]] = {}  # since when snapshots have lacked each open file
        self._coming: dict[str, _Coming] = {}  # this and the next two are by the id of the source
        self._failures: dict[str, list[str]] = {}  # the last ones in a row
        self._awaited: dict[str, int] | None = None  # how many more deliveries the start waits for
        self._late: Sequence[str] = ()

    async def run(self) -> None:
        job = self._job
        seconds = max(POLL_SECONDS, (job.spec.array["size"] if job.spec.array else 1) / POLLS_PER_SECOND)
        try:
            while not job.ended:
                try:
                    await self._turn(seconds)
                except Exception as error:  # deliveries must not end unnoticed
                    log.exception("the followed folder %r of job %s", self._path, job.id)
                    self._show([f"an internal error has occurred: {error!r}"])
                    await asyncio.sleep(AGAIN_SECONDS)
        finally:
            await cancel_all(coming.download for coming in self._coming.values())

    async def _turn(self, seconds: float) -> None:
        with suppress(*NO_ANSWER):
            self._note(await self._poll())
        polled_at = time.monotonic()
        if self._coming:
            await wait_for_event(self._arrived, seconds)
        began = time.monotonic()
        await self._deliver_arrived()
        if self._folder.is_watching_reads:
            await self._files.run(self._job.act, self._folder.check_reads)
        self._show(self._problems())
        if self._awaited is not None and not any(self._awaited.values()):
            self.may_start.set()
        now = time.monotonic()
        await asyncio.sleep(max(polled_at + seconds - now, min(now - began, AGAIN_SECONDS)))

    async def _poll(self) -> FollowerNews:
        has = {name: offer.serial for name, offer in self._has.items()}
        has |= {offer.name: offer.serial for coming in self._coming.values() for offer in coming.offers}
        poll = Poll(*self._job.key, self._path, has, list(self._coming))
        return await self._leader.editions(self._files.node, poll)

    def _note(self, news: FollowerNews) -> None:
        self._late = news.late
        by_job = defaultdict[str, list[FolderOffer]](list)
        for offer in news.offers:
            by_job[offer.job].append(offer)
        for id, offers in by_job.items():
            if id in self._coming:
                self._coming[id].download.cancel()
            download = self._files.spawn(self._download(offers), f"edition-{id}")
            download.add_done_callback(lambda _: self._arrived.set())
            self._coming[id] = _Coming(offers, download)
        if self._awaited is None and not news.must_wait:
            self._awaited = {id: 1 + (id in news.newer) for id in self._coming}
        for id in (self._failures.keys() | (self._awaited or {}).keys()) - self._coming.keys():  # no longer offered
            self._failures.pop(id, None)
            self._count_delivery(id)

    def _count_delivery(self, id: str) -> None:
        if self._awaited is not None and self._awaited.get(id):
            self._awaited[id] -= 1

    async def _download(self, offers: Sequence[FolderOffer]) -> None:
        if offers[0].job in self._failures:
            await asyncio.sleep(AGAIN_SECONDS)
        for offer in offers:
            ensure = partial(self._files.ensure, hints=[offer.node] if offer.node else ())
            await restoring.for_each_tree(offer.roots, ensure)

    async def _deliver_arrived(self) -> None:
        self._arrived.clear()
        arrived = []
        for id, coming in list(self._coming.items()):
            if not coming.download.done():
                continue
            if error := coming.download.exception():
                self._fail(id, str(error))
            else:
                arrived.append(id)
        # A source that has failed goes alone, in case that it would make the others fail too.
        together = [id for id in arrived if id not in self._failures]
        for ids in filter(None, [together, *([id] for id in arrived if id in self._failures)]):
            await self._deliver(ids)

    async def _deliver(self, ids: Sequence[str]) -> None:
        try:
            obstacles = await self._files.run(self._write, [offer for id in ids for offer in self._coming[id].offers])
        except BlockingIOError:  # a snapshot, or another follower in the same directory
            obstacles = dict.fromkeys(ids, "another process holds the lock of the folder")
        except SourceWentBack as error:  # if the runner is away, the next offer leads here again
            await self._kill(self._job, SOURCE_WENT_BACK, self._job.reportable(str(error)))
            for id in ids:
                del self._coming[id]
            return
        except Exception as error:  # the job, or an untrusted node, may have written anything
            for id in ids:
                self._fail(id, str(error))
            return
        for id in ids:
            if id in obstacles:
                self._coming[id].obstacle = obstacles[id]
                continue
            self._failures.pop(id, None)
            self._count_delivery(id)
            for offer in self._coming.pop(id).offers:
                await self._replace(offer)

    async def _replace(self, offer: FolderOffer) -> None:
        old = self._has.get(offer.name)
        self._has[offer.name] = offer
        if old is not None and self._files.peers.is_untrusted:  # on other nodes, the source has that done
            for root in set(old.roots) - set(offer.roots):
                await self._files.old.drop([root])

    def _fail(self, id: str, why: str) -> None:
        del self._coming[id]
        self._failures[id] = [*self._failures.get(id, ()), why][-TRIES_BEFORE_START:]
        field = self._job.spec.component
        assert field is not None
        if len(self._failures[id]) == TRIES_BEFORE_START and field["follow"][self._path] not in field["needs"]:
            self._count_delivery(id)

    def _write(self, offers: Iterable[FolderOffer]) -> dict[str, str]:
        """Blocks."""
        store = self._files.store
        editions = [self._readers[offer.name].read(offer) for offer in offers]
        for edition in editions:
            self._skipped[edition.source] = edition.notes.skipped
            since = self._withheld.pop(edition.source, {})
            if edition.serial.origin == StateOrigin.SNAPSHOT:  # its node does not report them
                now = time.monotonic()
                self._withheld[edition.source] = {name: since.get(name, now) for name in edition.notes.unfinished}
        return self._job.act(self._folder.deliver, editions, store, self._files.make_room)

    def _show(self, texts: Iterable[str]) -> None:
        problems = first_of(list(dict.fromkeys(str(text)[:MOST_CHARS] for text in texts)))
        missing = [NOT_DELIVERED(f"in {self._path!r}: {problems}", path=self._path)] if problems else []
        self._job.following.warnings[self._path] = [*missing, *self._folder.warnings()]
        if not self.may_start.is_set():
            self._job.doing = f"receiving the followed folder {self._path!r}" + (f": {problems}" if problems else "")

    def _problems(self) -> Iterator[str]:
        limit = time.monotonic() - LATE_SECONDS
        for failures in self._failures.values():
            yield failures[-1]
        yield from self._late
        for coming in self._coming.values():
            if coming.since <= limit:
                offer = coming.offers[0]
                yield coming.obstacle or f"{offer.largest or 'a file'} is still being downloaded"
        for since in self._withheld.values():
            if late := [shown(name) for name, at in since.items() if at <= limit]:
                yield f"{late[0]} is open, and its source is down"
        for skipped in self._skipped.values():
            yield from skipped
