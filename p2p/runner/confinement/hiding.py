"""Removes from a process's view of the files what an older Landlock cannot close. All functions raise OSError.

Both ways replace a folder with a *skeleton*: an otherwise empty one, with mounts of the open paths below it, and the
links that lead to them. No file can be renamed from one mount into another, so `cover` replaces as little as it can.

The process must have a mount namespace of its own. Paths must have no links in them.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice

from p2p.runner.confinement.kernel import call
from p2p.runner.confinement.private_mounts import SCRATCH, bind, mount_scratch, unmount

MOST_ENTRIES = 500  # of a folder whose entries are covered one by one
_AT_CWD, _AT_RECURSIVE, _READ_ONLY, _PRIVATE = -100, 0x8000, 1, 0x40000  # mount_setattr(2)
_UNREACHABLE = (errno.ENOENT, errno.ENOTDIR, errno.EACCES, errno.ESTALE, errno.ENOTCONN)  # also for the job


def replace_root(
    read: Collection[str], write: Collection[str], links: Mapping[str, str], *, shows_later_mounts: bool
) -> None:
    """Leaves only these paths. This closes all other files and sockets without any help from Landlock."""
    mount_scratch()
    shown = _build([*read, *write], links)
    _show(shown.intersection(read).difference(write))
    change = struct.pack("4Q", _READ_ONLY, 0, 0 if shows_later_mounts else _PRIVATE, 0)
    call("mount_setattr", _AT_CWD, SCRATCH.encode(), _AT_RECURSIVE, change, len(change))
    _show(shown.intersection(write))
    os.chdir(SCRATCH)
    call("pivot_root", b".", b".")
    unmount(".")  # the old root, which is now on top of the new one
    os.chdir("/")


def cover(
    shown: Collection[str],
    kept: Collection[str],
    spared: Collection[str],
    links: Mapping[str, str],
    disks: Iterable[str],
) -> None:
    """Hides the Unix sockets outside the paths `shown` and `kept`. Those `kept` stay on their mounts, as do the folders
    above them. Every other folder and socket in those folders is covered, unless it is `spared`. The mount points
    of covered `disks` become empty folders, because programs still find them in the table of mounts."""
    above = {folder for path in kept for folder in _parents(path)}
    closed = dict(_closed("/", {*shown, *kept}, above, spared))
    steps = (path for path in above if os.path.dirname(path) in closed)
    inside = [path for path in {*shown, *kept, *steps} if not closed.keys().isdisjoint(_parents(path))]
    mount_scratch()
    for path, is_folder in closed.items():
        _create(path, is_folder=is_folder)
    for path in (path for path in disks if not closed.keys().isdisjoint(_parents(path))):
        _create(path, is_folder=True)
    waiting = _build(inside, {path: to for path, to in links.items() if not closed.keys().isdisjoint(_parents(path))})
    for path in closed:  # the inner ones come first
        below = {other for other in waiting if other.startswith(f"{path}/")}
        waiting -= below
        _show(below)
        _bind_if_reachable(SCRATCH + path, path)
    unmount(SCRATCH)


def _closed(folder: str, opened: set[str], above: set[str], spared: Collection[str]) -> Iterator[tuple[str, bool]]:
    """What to cover in a folder that is `above` a kept path, and whether each is a folder."""
    for step in above - opened:
        if os.path.dirname(step) == folder != step:
            yield from _closed(step, opened, above, spared)
    try:
        with os.scandir(folder) as listing:
            entries = list(islice(listing, MOST_ENTRIES + 1 if folder != "/" else None))
    except (FileNotFoundError, NotADirectoryError):
        return
    except PermissionError:
        yield folder, True
        return
    if len(entries) > MOST_ENTRIES and folder != "/":
        yield folder, True
        return
    for entry in entries:
        if entry.path in opened or entry.path in above or entry.path in spared or entry.is_symlink():
            continue
        if entry.is_dir() or stat.S_ISSOCK(_mode(entry.path)):  # a socket may be mounted on a file
            yield entry.path, entry.is_dir()


def _build(paths: Iterable[str], links: Mapping[str, str]) -> set[str]:
    """Makes the skeleton without its mounts, and returns the paths that exist. The links come last, because a folder
    that was made through one would be on the host."""
    modes = {path: mode for path in paths if (mode := _mode(path))}
    for path, mode in modes.items():
        _create(path, is_folder=stat.S_ISDIR(mode))
    links = {os.path.join(os.path.realpath(os.path.dirname(at)), os.path.basename(at)): to for at, to in links.items()}
    for path in links:
        _create(os.path.dirname(path), is_folder=True)
    for path, target in links.items():
        if not os.path.lexists(SCRATCH + path):
            os.symlink(target, SCRATCH + path)
    return set(modes)


def _create(path: str, *, is_folder: bool) -> None:
    if not os.path.lexists(SCRATCH + path):
        _create(os.path.dirname(path), is_folder=True)
        if is_folder:
            os.mkdir(SCRATCH + path)
            os.chmod(SCRATCH + path, 0o755)  # noqa: S103 - whatever the umask is, for a job of another user
        else:
            os.close(os.open(SCRATCH + path, os.O_CREAT | os.O_EXCL, 0o444))


def _show(paths: set[str]) -> None:
    for path in paths:
        if paths.isdisjoint(_parents(path)):
            _bind_if_reachable(path, SCRATCH + path)


def _bind_if_reachable(source: str, target: str) -> None:
    try:
        bind(source, target)
    except OSError as error:
        if error.errno not in _UNREACHABLE:
            raise


def _mode(path: str) -> int:
    try:
        return os.stat(path).st_mode
    except OSError:
        return 0


def _parents(path: str) -> Iterator[str]:
    while path != "/":
        yield (path := os.path.dirname(path))
