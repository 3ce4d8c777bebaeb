"""Finds the files that a job's processes have open for writing, and pauses those processes.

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
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from p2p.runner.linux import processes
from p2p.runner.linux.processes import Stat
from p2p.worker.image_layout import MIRROR
from p2p.worker.snapshots.places import Places

STOP_SECONDS, STOP_CHECK_SECONDS = 1.0, 0.001  # for processes to act on SIGSTOP
# Resumes the processes when its input closes, even if the node has died.
_CONTINUE = 'read line; kill -s CONT "$@"'
_ATTEMPT = re.compile(rb"\.[0-9]+(?=/)")  # the end of the name of an attempt's folder


class JobWriters:
    """`members` lists the processes of the job. Those of another user, or of a container daemon, are not seen.
    Pauses with the same `lock` take turns, because the end of one would also end the other."""

    def __init__(self, members: Callable[[], Sequence[Stat]], lock: threading.Lock | None = None) -> None:
        self._members, self._lock = members, lock or threading.Lock()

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

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Pauses the job's writes, as far as possible. Processes that were already stopped stay stopped."""
        with self._lock:
            running = [process for process in self._members() if process.alive and process.state not in "Tt"]
            command = ["/bin/sh", "-c", _CONTINUE, "p2p-pause", *(str(one.pid) for one in reversed(running))]
            quiet = subprocess.DEVNULL
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True):
                for process in running:
                    with suppress(OSError):
                        processes.signal_exactly(process.pid, process.start, signal.SIGSTOP)
                deadline = time.monotonic() + STOP_SECONDS
                while any(map(_runs, running)) and time.monotonic() < deadline:
                    time.sleep(STOP_CHECK_SECONDS)
                yield


class SessionWriters(JobWriters):
    @contextmanager
    def paused(self) -> Iterator[None]:
        """Does nothing, because a shell would move a stopped command to the background."""
        yield


def _runs(process: Stat) -> bool:
    now = processes.read_stat(process.pid)
    return now is not None and now.start == process.start and now.state in "RS"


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
