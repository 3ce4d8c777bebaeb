"""Keeps the windows current that this node's attempts follow.

The invariant: a version appears whole, by one rename, and no file in it changes afterwards. It also leaves by one
rename, and never while the job has one of its files open or mapped. A program therefore cannot mix two versions.

A later version also has later modification times, because many programs choose their model by those.

Between two files, nothing shows that a program is still loading a version. A version that has left the window therefore
stays a little longer, and much longer if the job has begun to read it and has not turned to a newer one.
"""

from __future__ import annotations

import asyncio
import logging
import os
import stat
import threading
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from coordination.job_warnings import NOT_DELIVERED
from coordination.jobs.values import choices
from coordination.leader.versions.live_files import WindowNews
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Missing
from p2p.job_folder import job_moves
from p2p.job_folder.folder_layout import FOLLOW
from p2p.snapshots.writers import JobWriters
from p2p.transfer.download import Unavailable
from p2p.transfer.durable import delete
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.hooks import AttemptHook
from p2p.worker.inputs import input_times
from p2p.worker.inputs.input_paths import PathBlocked
from p2p.worker.inputs.window_copies import InputWindow, version_folder
from p2p.worker.inputs.windows import Windows
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.snapshots.job_snapshots import JobSnapshots

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
AGAIN_SECONDS = 5.0  # after a failure
LINGER_SECONDS = 5.0  # since a version has left the window, or was last seen in use
LONGEST_LOAD_SECONDS = 600.0  # in its place, for a version that the job has read only in part


class Following(AttemptHook):
    def __init__(self, files: NodeFiles, leader: DispatcherClient, windows: Windows, snapshots: JobSnapshots) -> None:
        self._files, self._leader, self._windows, self._snapshots = files, leader, windows, snapshots
        self._watched: set[tuple[Key, str]] = set()

    async def add_files(self, job: LocalJob) -> None:
        for path in _windows_of(job):
            await self._files.run(WindowFolder(job, path, self._snapshots.members(job)).order_times)

    def watch(self, job: LocalJob) -> None:
        for path in _windows_of(job):
            if (job.key, path) not in self._watched:
                self._watched.add((job.key, path))
                self._files.spawn(self._follow(job, path), f"follow-{job.id}")

    async def _follow(self, job: LocalJob, path: str) -> None:
        folder, stop = WindowFolder(job, path, self._snapshots.members(job)), threading.Event()
        try:
            while not job.ended:
                problem = ""
                try:
                    await self._turn(job, path, folder, stop)
                except NO_ANSWER:
                    pass
                except (Unavailable, Missing, PathBlocked, OSError) as error:
                    problem = str(error)
                except Exception as error:  # deliveries must not end unnoticed
                    log.exception("the followed window %r of job %s", path, job.id)
                    problem = f"an internal error has occurred: {error!r}"
                job.following.warnings[path] = [NOT_DELIVERED(f"in {path!r}: {problem}", path=path)] if problem else []
                await asyncio.sleep(AGAIN_SECONDS if problem else POLL_SECONDS)
        finally:
            stop.set()
            self._watched.remove((job.key, path))

    async def _turn(self, job: LocalJob, path: str, folder: WindowFolder, stop: threading.Event) -> None:
        has = await self._files.run(folder.versions)
        news: WindowNews = await self._leader.window(self._files.node, *job.key, path, _as_text(has))
        if news.lacking:
            given = job.spec.inputs[path]
            window = InputWindow(given["name"], given["choice"], news.lacking)
            await input_times.download(self._files, [{"window": [list(row) for row in news.lacking]}])
            await self._windows.fetch([window])
            await self._files.run(self._deliver, job, folder, window, stop)
        if has:
            await self._files.run(folder.remove_old, has - choices.numbers_of(news.versions), time.monotonic())

    def _deliver(self, job: LocalJob, folder: WindowFolder, window: InputWindow, stop: threading.Event) -> None:
        """The oldest version goes first, so that a program that remembers the highest number misses none. Blocks."""
        if job.ended:
            return
        try:
            self._windows.write(job, window, folder.clear_staging(), stop)
        except Missing:  # some of it was corrupt on this disk, and the next turn fetches that again
            self._files.store.check_all([row[1] for row in window.rows])
            raise
        for number, *_ in window.rows:
            folder.add(number)


class WindowFolder:
    """The folder of one followed window. It is its own record, so a restarted node continues from it. Blocks."""

    def __init__(self, job: LocalJob, path: str, processes: JobWriters) -> None:
        self._job, self._processes = job, processes
        self._path, self._top = path, job.work / path
        self._staging = job.folder / FOLLOW / ".windows" / path
        self._delivered: set[int] | None = None
        self._newest_ns: int | None = None  # the latest modification time among them
        self._used_at: dict[int, float] = {}  # of the versions that have left the window

    def versions(self) -> set[int]:
        """Those that the job has got and that were not removed. One that the job deletes does not come back."""
        if self._delivered is None:
            if (rows := self._job.spec.inputs[self._path].get("window")) is not None:
                self._delivered = {row[0] for row in rows}
            else:  # the attempt was adopted
                names = self._job.act(lambda: [entry.name for entry in self._top.glob("[0-9]" * 8)])
                self._delivered = set(map(int, names))
        return set(self._delivered)

    def order_times(self) -> None:
        """For the versions with which the job starts."""
        newest_ns = 0
        for version in sorted(self.versions()):
            newest_ns = self._job.act(_date_after, self._top / version_folder(version), newest_ns)

    def clear_staging(self) -> Path:
        """Returns the folder in which new versions are written."""
        self._job.act(delete, self._staging)
        self._job.act(lambda: self._staging.mkdir(parents=True))
        return self._staging

    def add(self, version: int) -> None:
        """Moves a version from the staging folder into the window."""
        assert self._delivered is not None
        if self._newest_ns is None:
            files = self._job.act(self._files_of, max(self._delivered, default=0)).values()
            self._newest_ns = max((file.st_mtime_ns for file in files if stat.S_ISREG(file.st_mode)), default=0)
        self._newest_ns = self._job.act(_date_after, self._staging / version_folder(version), self._newest_ns)
        self._job.act(lambda: self._top.mkdir(parents=True, exist_ok=True))
        self._job.act(job_moves.rename, self._staging / version_folder(version), self._top / version_folder(version))
        self._delivered.add(version)

    def remove_old(self, old: Collection[int], now: float) -> None:
        """Removes those of the versions outside the window that the job no longer seems to need."""
        assert self._delivered is not None
        self._used_at = {version: self._used_at.get(version, now) for version in old}
        if not old:
            return
        files = {version: self._job.act(self._files_of, version) for version in old}
        in_use = self._processes.inodes_in_use()
        for version in sorted(old):
            if not in_use.isdisjoint(files[version]):
                self._used_at[version] = now
            idle = now - self._used_at[version]
            if idle >= LONGEST_LOAD_SECONDS or (idle >= LINGER_SECONDS and not self._is_loading(version, files)):
                self._remove(version)

    def _files_of(self, version: int) -> dict[int, os.stat_result]:
        """With its folders, by inode."""
        return {status.st_ino: status for status in _statuses(self._top / version_folder(version)).values()}

    def _is_loading(self, version: int, files: Mapping[int, Mapping[int, os.stat_result]]) -> bool:
        if set(_reads(files[version])) != {True, False}:
            return False
        newer = (other for other in sorted(self.versions()) if other > version)
        return not any(any(_reads(self._job.act(self._files_of, other))) for other in newer)

    def _remove(self, version: int) -> None:
        assert self._delivered is not None
        aside = self.clear_staging() / version_folder(version)
        with suppress(FileNotFoundError):  # the job has deleted it
            self._job.act(job_moves.rename, self._top / version_folder(version), aside)
        self._job.act(delete, aside)
        self._delivered.remove(version)


def _windows_of(job: LocalJob) -> list[str]:
    """A followed version that has a number never changes."""
    return [path for path in job.spec.follow if "choice" in job.spec.inputs[path]]


def _statuses(top: Path) -> dict[Path, os.stat_result]:
    """Of a folder and everything below it."""
    found = {}
    for folder, _, names in os.walk(top):
        for path in (Path(folder), *(Path(folder, name) for name in names)):
            with suppress(OSError):
                found[path] = path.lstat()
    return found


def _date_after(folder: Path, earlier_ns: int) -> int:
    """Moves those times in a version's folder forward that are not later than `earlier_ns`. They keep their order. Some
    programs compare whole seconds. Returns the time of its newest file."""
    least_ns, newest_ns = max(min(earlier_ns + 10**9, time.time_ns()), earlier_ns + 10**6), earlier_ns
    for rank, (path, status) in enumerate(sorted(_statuses(folder).items(), key=lambda item: item[1].st_mtime_ns)):
        mtime_ns = max(status.st_mtime_ns, least_ns + rank * 1_000)
        if mtime_ns != status.st_mtime_ns or status.st_atime_ns > status.st_ctime_ns:
            with suppress(OSError):  # some file systems cannot set the time of a link
                os.utime(path, ns=(0, mtime_ns), follow_symlinks=False)  # see `_reads`
        if not stat.S_ISDIR(status.st_mode):
            newest_ns = mtime_ns
    return newest_ns


def _reads(files: Mapping[int, os.stat_result]) -> list[bool]:
    """Whether each file was read since its delivery. Even under `relatime`, the first read sets the access time."""
    return [status.st_atime_ns > status.st_ctime_ns for status in files.values() if stat.S_ISREG(status.st_mode)]


def _as_text(versions: Collection[int]) -> str:
    return choices.ranges_text(choices.as_ranges(sorted(versions)))
