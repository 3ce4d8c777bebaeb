"""Finds the files that a job's processes have open or mapped for writing, and those processes. Blocks.

It also finds the running *stages* of a script or of make, each of which is a process of its own. `earlier_work` uses
them to tell whether the stage that wrote a file had finished.
"""

from __future__ import annotations

import os
import re
import stat
import time
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import NamedTuple

from p2p.job_folder.folder_scan import open_quietly
from p2p.job_folder.image_layout import MIRROR
from p2p.runner.linux import processes
from p2p.runner.linux.processes import Stat, live_threads
from p2p.snapshots import names, timing
from p2p.snapshots.listing.places import Listing, SnapshotPlaces
from p2p.snapshots.names import name_of
from p2p.snapshots.pausing import Pause, Pauser
from p2p.system.job_user import JobUser, acting, acting_as_owner
from p2p.system.syscalls import file_system_type

WORKING_CPU_SECONDS = 0.5  # a launcher such as sudo uses less
_WRITABLE_MAP = re.compile(rb"w[-x]s \w+ \w+:\w+ (\d+) +(/.*)")  # man 5 proc_pid_maps
_MAP = re.compile(rb" (\d+) +/")
_SHARED_MEMORY = (b"/dev/", b"/memfd:", b"/SYSV", b"/anon_hugepage")
_TIMES_ON_PAGE_FAULT = (0xEF53, 0x58465342, 0x9123683E, 0x794C7630)  # ext4, XFS, btrfs and overlayfs
_ATTEMPT = re.compile(rb"\.[0-9]+(?=/)")  # the end of the name of an attempt's folder

_MAKES = {"make", "gmake", "ninja"}
_DRIVERS = {*_MAKES, "sh", "ash", "bash", "dash", "ksh", "zsh"}
_COMMAND_BYTES = 4_096


class Descriptor(NamedTuple):
    """A file descriptor that is open for writing. `link` is its path in /proc, and `shown` is the path that its process
    has opened."""

    link: str
    shown: bytes
    appends: bool


class JobWriters:
    """Inspects and pauses the processes of one job.

    `members` lists the processes that may belong to the job. `user` is the job's user, if it is not the node's. Without
    a `pauser`, nothing is paused. A process that `may_be_foreign` could belong to another job, so it is paused only if
    it has one of this job's files open or mapped.
    """

    def __init__(
        self,
        members: Callable[[], Sequence[Stat]],
        pauser: Pauser | None = None,
        user: JobUser | None = None,
        may_be_foreign: Callable[[int], bool] = lambda pid: False,
    ) -> None:
        self.processes = members
        self.may_be_foreign = may_be_foreign
        self._pauser = pauser
        self._user = user

    def at_present(self) -> JobWriters:
        """The processes that exist now, for several queries."""
        members = self.processes()
        return JobWriters(lambda: members, self._pauser, self._user, self.may_be_foreign)

    def inspecting(self, pid: int) -> AbstractContextManager[None]:
        return inspecting(pid, self._user)

    def open_files(self, places: SnapshotPlaces) -> dict[bytes, bool]:
        """The paths in these places that are open for writing, each with whether it is open for appending."""
        tops = [(os.fsencode(os.path.realpath(place.path)), place.prefix) for place in places.all]
        folder = os.fsencode(os.path.realpath(places.folder))
        found: dict[bytes, bool] = {}
        for process in self.processes():
            with self.inspecting(thread := _live_thread(process)):
                for link, shown, appends in open_for_writing(thread):
                    location = _on_host(shown, link, folder, places.is_in_image)
                    for top, prefix in tops:
                        if location == top or location.startswith(top + b"/"):
                            path = prefix + location[len(top) :]
                            found[path] = found.get(path, True) and appends
        return found

    def has_open(self, file: os.stat_result) -> bool:
        """Whether a process has this file open, in any mode."""
        for process in self.processes():
            thread = _live_thread(process)
            with self.inspecting(thread), suppress(OSError), os.scandir(f"/proc/{thread}/fd") as entries:
                for entry in entries:
                    with suppress(OSError):
                        if os.path.samestat(entry.stat(), file):
                            return True
        return False

    def inodes_in_use(self) -> set[int]:
        """Those of the files and folders that processes have open or mapped in any mode, or are working in."""
        found = set[int]()
        for process in self.processes():
            thread = _live_thread(process)
            with self.inspecting(thread), suppress(OSError):
                found.update(map(int, _MAP.findall(Path(f"/proc/{thread}/maps").read_bytes())))
                for link in (Path(f"/proc/{thread}/cwd"), *Path(f"/proc/{thread}/fd").iterdir()):
                    with suppress(OSError):
                        found.add(link.stat().st_ino)
        return found

    def mapped_files(self, listing: Listing) -> dict[bytes, set[int]]:
        """The files of a listing that processes can write to through a shared memory map, each with their pids.

        A job may see its files under other names than the node, so they are recognized by inode. On overlayfs the
        inodes may differ, and then the end of the path must do. Shared memory has inodes of its own, so there the
        name must match too."""
        by_name = defaultdict[bytes, set[tuple[bytes, int, int]]](set)
        pids = defaultdict[int, set[int]](set)  # by inode
        for process in self.processes():
            with self.inspecting(thread := _live_thread(process)):
                for shown, inode in _writable_maps(thread):
                    by_name[name_of(shown)].add((shown, inode, process.pid))
                    if not shown.startswith(_SHARED_MEMORY):
                        pids[inode].add(process.pid)
        if not by_name:
            return {}
        for path, stamp in listing.items():
            for shown, inode, pid in by_name.get(name_of(path), ()):
                if inode == stamp.inode or shown.endswith(b"/" + path.partition(b"/")[2]):
                    pids[stamp.inode].add(pid)
        return {path: pids[stamp.inode] for path, stamp in listing.items() if stamp.is_file and stamp.inode in pids}

    def hiding_maps(self) -> set[int]:
        """The working processes whose maps cannot be read, as when they have changed their user or are not dumpable."""
        pids = set()
        for process in self.processes():
            if process.cpu_seconds >= WORKING_CPU_SECONDS and not self.may_be_foreign(process.pid):
                with self.inspecting(thread := _live_thread(process)), suppress(OSError):
                    try:
                        Path(f"/proc/{thread}/maps").open("rb").close()
                    except PermissionError:
                        pids.add(process.pid)
        return pids

    def stages(self) -> list[Stage]:
        found = []
        for process in _stage_processes([one for one in self.processes() if not self.may_be_foreign(one.pid)]):
            with self.inspecting(process.pid):
                found.append(_read_stage(process))
        return list(filter(None, found))

    def holders(self, listing: Listing) -> set[int]:
        """The pids that have any of these files open for writing."""
        pids = set()
        inodes = {stamp.inode for stamp in listing.values()}
        for process in self.processes():
            with self.inspecting(thread := _live_thread(process)):
                for descriptor in open_for_writing(thread):
                    with suppress(OSError):
                        if Path(descriptor.link).stat().st_ino in inodes:
                            pids.add(process.pid)
        return pids

    def paused(
        self, processes: Sequence[Stat] | None = None, known: Sequence[int] = ()
    ) -> AbstractContextManager[Pause]:
        """Pauses these processes, by default all. See `Pauser.paused`."""
        if self._pauser is None:
            return nullcontext(Pause())
        return self._pauser.paused(self.processes() if processes is None else processes, known)


def _live_thread(process: Stat) -> int:
    """Once the main thread has exited, /proc shows the process's descriptors and maps only for its other threads."""
    return process.pid if process.alive else min(live_threads(process.pid), default=process.pid)


def inspecting(pid: int, user: JobUser | None) -> AbstractContextManager[None]:
    """Gives this thread the permissions to read the process's files in /proc. The jobs' `user` keeps its groups,
    which it may need to reach the job's files."""
    with suppress(OSError):
        if user is not None and Path(f"/proc/{pid}/fd").stat().st_uid == user.uid:
            return acting(user)
    return acting_as_owner(pid)


def _writable_maps(pid: int) -> Iterator[tuple[bytes, int]]:
    """The path and the inode of each file that a process has mapped as shared and writable."""
    with suppress(OSError):
        for inode, shown in _WRITABLE_MAP.findall(Path(f"/proc/{pid}/maps").read_bytes()):
            yield shown.replace(rb"\012", b"\n"), int(inode)


def shows_first_mapped_write(location: bytes) -> bool:
    """Whether the first write through a new map changes this file's times immediately."""
    with suppress(OSError), open_quietly(location) as handle:
        return file_system_type(handle) in _TIMES_ON_PAGE_FAULT
    return False


def open_for_writing(pid: int) -> Iterator[Descriptor]:
    """The descriptors of files that a process has open for writing. The mode of a link rules most others out cheaply,
    but gVisor shows every link as writable."""
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as entries:
        for entry in entries:
            with suppress(OSError):
                if not entry.stat(follow_symlinks=False).st_mode & stat.S_IWUSR:
                    continue
                shown = os.fsencode(Path(entry.path).readlink())
                if shown.startswith(b"/") and (flags := _flags(pid, entry.name)) & os.O_ACCMODE != os.O_RDONLY:
                    yield Descriptor(entry.path, shown, bool(flags & os.O_APPEND))


def _on_host(shown: bytes, descriptor: str, folder: bytes, is_in_image: bool) -> bytes:
    """The node's path of an open file. A resumed job may see its `folder` at the path of an earlier attempt, and a job
    `is_in_image` sees its working directory and its copies at the paths of the image."""
    candidates = [folder + shown[earlier.end() :] for earlier in _ATTEMPT.finditer(shown)]
    if is_in_image:
        candidates += [folder + b"/work" + shown[slash.start() :] for slash in re.finditer(b"/", shown)]
        candidates.append(folder + os.fsencode(f"/{MIRROR}") + shown)
    for location in () if shown.startswith(folder + b"/") else candidates:
        with suppress(OSError):
            if os.path.samefile(descriptor, location):  # noqa: PTH121 - bytes
                return location
    return shown


def _flags(pid: int, descriptor: str) -> int:
    """Raises OSError."""
    for line in Path(f"/proc/{pid}/fdinfo/{descriptor}").read_bytes().splitlines():
        if line.startswith(b"flags:"):
            return int(line.split()[1], 8)
    return os.O_WRONLY


# -- the stages of a script --------------------------------------------------------------------------------------------


class Stage(NamedTuple):
    """`program` identifies it in any attempt. `written_bytes` include those of its finished children."""

    started_ns: int
    program: int
    written_bytes: int


def _stage_processes(members: Sequence[processes.Stat]) -> list[processes.Stat]:
    """The processes below a shell or make. A further make only runs stages, and is none itself."""
    alive = {process.pid: process for process in members if process.alive}
    name_of = {pid: processes.name_of(pid) for pid in alive} if len(alive) > 1 else {}
    below: set[int] = set()
    parents = {pid for pid, name in name_of.items() if name in _DRIVERS}
    while parents := {pid for pid, process in alive.items() if process.parent in parents} - below:
        below |= parents
    return [alive[pid] for pid in below if name_of[pid] not in _MAKES]


def _read_stage(process: processes.Stat) -> Stage | None:
    """None if it has exited, or the system does not show what it has written."""
    with suppress(OSError, IndexError, ValueError):
        written = int(Path(f"/proc/{process.pid}/io").read_bytes().partition(b"wchar:")[2].split()[0])
        with Path(f"/proc/{process.pid}/cmdline").open("rb") as file:
            words = file.read(_COMMAND_BYTES).split(b"\0")
        booted_ns = time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        return Stage(booted_ns + process.start * 10**9 // processes.TICKS_PER_SECOND, _program_of(words), written)
    return None


def _program_of(words: Iterable[bytes]) -> int:
    """From the first two words that are no options, such as ``python train.py``. Folders and numbers may differ
    between attempts."""
    plain = [names.sequence_of(names.name_of(word)) for word in words if word and not word.startswith(b"-")]
    return zlib.crc32(b" ".join(plain[:2]))


def writing_stage(size: int, mtime_ns: int, running: Iterable[Stage]) -> Stage | None:
    """The youngest stage that can have written such a file. One that started within a tick of the write may as well
    have followed it, so it counts only if it has written just that much."""
    tick_ns = int(timing.TICK_SECONDS * 1e9)

    def is_able(stage: Stage) -> bool:
        if abs(stage.started_ns - mtime_ns) <= tick_ns:
            return stage.written_bytes == size > 0
        return stage.started_ns < mtime_ns and stage.written_bytes >= size

    return max(filter(is_able, running), default=None)
