"""Prepares the path of an input in a job's directory, where the project may already have files. Blocks.

Directories are merged. Where both have something else at the same path, the input wins.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path

from p2p.transfer.content import hash_file
from p2p.transfer.durable import delete
from p2p.transfer.tree import Entry, Tree


class PathBlocked(Exception):
    """An input cannot be placed at its path. The message is for the job's author."""


def make_parents(work: Path, path: str) -> Path:
    """Creates the directories above `path` in `work`, and returns the real location of `path`. Raises PathBlocked."""
    top = parent = work.resolve()
    *names, last = path.split("/")
    for depth, name in enumerate(names, 1):
        parent, shown = Path(os.path.realpath(parent / name)), "/".join(names[:depth])
        if not parent.is_relative_to(top):
            raise PathBlocked(f"the input {path!r} is below {shown!r}, a link that leads out of the job's directory")
        if os.path.lexists(parent) and not parent.is_dir():
            raise PathBlocked(f"the input {path!r} is below {shown!r}, which is not a directory")
        parent.mkdir(parents=True, exist_ok=True)
    return parent / last


def remove_conflicts(tree: Tree, target: Path) -> list[str]:
    """Deletes what is in the way of `tree` at `target`. Returns the deleted paths whose content differed from the
    input's, relative to `target`."""
    if not os.path.lexists(target):
        return []
    return sorted(map(os.fsdecode, _remove(tree.by_path(), target, b"")))


def _remove(wanted: Mapping[bytes, Entry | None], place: Path, path: bytes) -> Iterator[bytes]:
    entry = wanted[path]
    if entry is None and stat.S_ISDIR(place.lstat().st_mode):
        place.chmod(place.stat().st_mode | stat.S_IRWXU)
        for child in list(place.iterdir()):
            if (below := (path + b"/" if path else b"") + os.fsencode(child.name)) in wanted:
                yield from _remove(wanted, child, below)
        return
    if entry is None or not _is_equal(entry, place):
        yield path
    delete(place)


def _is_equal(entry: Entry, place: Path) -> bool:
    status = place.lstat()
    if entry.is_link:
        return stat.S_ISLNK(status.st_mode) and os.fsencode(place.readlink()) == entry.content
    if not stat.S_ISREG(status.st_mode) or status.st_size != entry.size or not os.access(place, os.R_OK):
        return False
    with place.open("rb") as file:
        return hash_file(file.fileno()) == (entry.size, entry.content)
