"""Gives a process its own ``/tmp``, ``/dev/shm`` and terminals, which Landlock could only open or close as a whole.

The process must have a mount namespace of its own. All functions raise OSError.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping

from p2p.runner.confinement.kernel import call

TERMINALS = "/dev/pts"
SCRATCH = "/.."  # leads into a file system that is mounted on top of the root, which ``/`` does not
_READ_ONLY, _NO_SUID, _NO_DEVICES, _REMOUNT, _BIND, _RECURSIVE, _SLAVE = 1, 2, 4, 0x20, 0x1000, 0x4000, 0x80000
_DETACH, _ACCOUNTS = 2, "/etc/passwd"


def make(places: Mapping[str, str], read_only: Iterable[str]) -> None:
    """Covers each of the `places` with the given folder, or else with an empty file system."""
    _mount("none", "/", "", _RECURSIVE | _SLAVE)  # the host's later mounts show here, but not the reverse
    sources = {place: os.open(folder, os.O_PATH | os.O_NOFOLLOW) for place, folder in places.items() if folder}
    for place in places:
        if place in sources:
            _mount(f"/proc/self/fd/{sources[place]}", place, "", _BIND)
            os.close(sources[place])
        elif place == TERMINALS:
            _mount("devpts", place, "devpts", _NO_SUID, "newinstance,ptmxmode=666,mode=600")
        else:
            _mount("tmpfs", place, "tmpfs", _NO_SUID | _NO_DEVICES, "mode=1777" + _size_of(place))
    for path in filter(os.path.exists, read_only):
        _mount(path, path, "", _BIND)
        _mount("none", path, "", _REMOUNT | _BIND | _READ_ONLY | _NO_SUID | _NO_DEVICES)


def adopt(files: Iterable[str], account: str) -> None:
    """Covers each file whose owner a user namespace hides with a copy that belongs to this process's user. `account`
    becomes the first line of ``/etc/passwd``, because ssh and Java look for the home there."""
    readable = (file for file in files if os.access(file, os.R_OK))
    first_lines = {file: b"" for file in readable if os.stat(file).st_uid not in (0, os.geteuid())}
    if account and os.access(_ACCOUNTS, os.R_OK):
        first_lines[_ACCOUNTS] = os.fsencode(f"{account}\n")
    if first_lines:
        mount_scratch()
        for number, (file, first_line) in enumerate(first_lines.items()):
            with open(file, "rb") as original, open(f"{SCRATCH}/{number}", "wb") as copy:
                copy.write(first_line + original.read())
                os.fchmod(copy.fileno(), 0o444)
            bind(f"{SCRATCH}/{number}", file)
        unmount(SCRATCH)


def mount_scratch() -> None:
    _mount("tmpfs", "/", "tmpfs", _NO_SUID | _NO_DEVICES, "mode=755")


def bind(source: str, target: str) -> None:
    _mount(source, target, "", _BIND | _RECURSIVE)


def unmount(path: str) -> None:
    call("umount2", os.fsencode(path), _DETACH)


def _size_of(place: str) -> str:
    """An operator may have enlarged the host's for data loaders."""
    disk = os.statvfs(place)
    return f",size={disk.f_blocks * disk.f_frsize}" if disk.f_blocks else ""


def _mount(source: str, target: str, kind: str, flags: int, options: str = "") -> None:
    call("mount", os.fsencode(source), os.fsencode(target), kind.encode(), flags, options.encode())
