"""Finds the files that a job's processes have open or mapped for writing, and pauses those processes.

A separate shell resumes them when its pipe from the node closes, so a node that dies leaves no job stopped.
"""

from __future__ import annotations

import os
import re
import signal
import stat
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from p2p.runner.linux import processes
from p2p.runner.linux.processes import Stat
from p2p.system.syscalls import file_system_type
from p2p.worker.folders.folder_scan import open_quietly
from p2p.worker.snapshots.names import name_of
from p2p.worker.snapshots.places import Listing, Places
from p2p.worker.workspace.image_layout import MIRROR

STOP_SECONDS = 5.0  # for processes to act on SIGSTOP
STOP_CHECK_SECONDS = 0.001
STOP_ROUNDS = 10
# Resumes the processes when its input closes, even if the node has died.
_CONTINUE = 'read line; kill -s CONT "$@"'
_WRITABLE_MAP = re.compile(rb"w[-x]s \w+ \w+:\w+ (\d+) +(/.*)")  # man 5 proc_pid_maps
_TIMES_ON_PAGE_FAULT = (0xEF53, 0x58465342, 0x9123683E, 0x794C7630)  # ext4, XFS, btrfs and overlayfs
_ATTEMPT = re.compile(rb"\.[0-9]+(?=/)")  # the end of the name of an attempt's folder


class JobWriters:
    """`members` lists the processes of the job. Those of another user, or of a container daemon, are not seen.
    Pauses with the same `lock` take turns, because the end of one would also end the other."""

    def __init__(self, members: Callable[[], Sequence[Stat]], lock: threading.Lock | None = None) -> None:
        self._members, self._lock = members, lock or threading.Lock()

    def at_present(self) -> JobWriters:
        """The processes that exist now, for several queries. Finding them reads every process of the machine."""
        members = self._members()
        return JobWriters(lambda: members)

    def open_files(self, places: Places) -> dict[bytes, bool]:
        """The paths in these places that are open for writing, each with whether it is open for appending."""
        tops = [(os.fsencode(os.path.realpath(place.path)), place.prefix) for place in places.all]
        folder = os.fsencode(os.path.realpath(places.folder))
        found: dict[bytes, bool] = {}
        for process in self._members():
            for descriptor, shown in open_for_writing(process.pid):
                location = _on_host(shown, f"/proc/{process.pid}/fd/{descriptor}", folder, places.is_in_image)
                for top, prefix in tops:
                    if location == top or location.startswith(top + b"/"):
                        path = prefix + location[len(top) :]
                        found[path] = found.get(path, True) and _appends(process.pid, descriptor)
        return found

    def has_open(self, file: os.stat_result) -> bool:
        """Whether a process has this file open, in any mode."""
        for process in self._members():
            with suppress(OSError), os.scandir(f"/proc/{process.pid}/fd") as entries:
                for entry in entries:
                    with suppress(OSError):
                        if os.path.samestat(entry.stat(), file):
                            return True
        return False

    def mapped_files(self, listing: Listing) -> set[bytes]:
        """The files of a listing that a process can write to through a shared memory map.

        A job may see its files at other paths than the node, so they are recognized by name and inode. On overlayfs
        the inodes may differ, and then the end of the path must do."""
        by_name = defaultdict[bytes, dict[bytes, int]](dict)
        for process in self._members():
            for shown, inode in _writable_maps(process.pid):
                by_name[name_of(shown)][shown] = inode
        if not by_name:
            return set()
        inodes = set()
        for path, stamp in listing.items():
            for shown, inode in by_name.get(name_of(path), {}).items():
                if inode == stamp.inode or shown.endswith(b"/" + path.partition(b"/")[2]):
                    inodes.add(stamp.inode)
        return {path for path, stamp in listing.items() if stamp.is_file and stamp.inode in inodes}

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Pauses the job's writes, as far as possible. Processes that were already stopped stay stopped."""
        with self._lock, ExitStack() as resumers:
            seen: set[int] = set()
            for _ in range(STOP_ROUNDS):  # a process may have started another before it stopped
                members = (process for process in self._members() if process.pid not in seen)
                running = [process for process in members if process.alive and process.state not in "Tt"]
                if not running:
                    break
                seen.update(process.pid for process in running)
                resumers.enter_context(_resumer(running))
                _stop(running)
            yield


class SessionWriters(JobWriters):
    @contextmanager
    def paused(self) -> Iterator[None]:
        """Does nothing, because a shell would move a stopped command to the background."""
        yield


def _resumer(stopped: Sequence[Stat]) -> subprocess.Popen[bytes]:
    command = ["/bin/sh", "-c", _CONTINUE, "p2p-pause", *(str(process.pid) for process in reversed(stopped))]
    quiet = subprocess.DEVNULL
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True)


def _stop(running: Sequence[Stat]) -> None:
    """Returns when every thread has finished its system call, which may be a write."""
    signalled = []
    for process in running:
        with suppress(OSError):
            processes.signal_exactly(process.pid, process.start, signal.SIGSTOP)
            signalled.append(process.pid)
    deadline = time.monotonic() + STOP_SECONDS
    for pid in signalled:
        while _runs(pid) and time.monotonic() < deadline:
            time.sleep(STOP_CHECK_SECONDS)


def _runs(pid: int) -> bool:
    with suppress(OSError), os.scandir(f"/proc/{pid}/task") as threads:
        for thread in threads:
            now = processes.read_stat(f"{pid}/task/{thread.name}")
            if now is not None and (now.state in "RS" or (now.state == "D" and not _is_in_vfork(thread.path))):
                return True
    return False


def _is_in_vfork(thread: str) -> bool:
    """Such a thread waits for its child, which may be stopped already."""
    with suppress(OSError):
        function = Path(thread, "wchan").read_text()
        return "fork" in function or function == "kernel_clone"
    return False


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


def open_for_writing(pid: int) -> Iterator[tuple[str, bytes]]:
    """The descriptors of a process that are open for writing, according to the link's mode, with their targets."""
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as entries:
        for entry in entries:
            with suppress(OSError):
                if entry.stat(follow_symlinks=False).st_mode & stat.S_IWUSR:
                    yield entry.name, os.fsencode(Path(entry.path).readlink())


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


def _appends(pid: int, descriptor: str) -> bool:
    with suppress(OSError):
        for line in Path(f"/proc/{pid}/fdinfo/{descriptor}").read_bytes().splitlines():
            if line.startswith(b"flags:"):
                return bool(int(line.split()[1], 8) & os.O_APPEND)
    return False
