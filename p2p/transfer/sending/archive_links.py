"""Copies a folder of an unpacked archive, so that it needs nothing else of the archive. Blocks.

A link to another part of the archive is replaced by a copy of its target. Links are resolved here, one step at a time,
because the kernel would follow one that leaves the archive to this machine's own files.
"""

from __future__ import annotations

import os
import posixpath
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from p2p.transfer.sending.choose import VERSION_CONTROL
from p2p.transfer.tree import BadTree

MAX_STEPS = 40  # links on the way to one target, as in Linux
MAX_PATHS = 100_000  # of a copy; a folder is copied once for each link to it


@dataclass
class SelfContainedFolder:
    """A folder whose links all stay inside it. The keys are paths in it. It has an empty file in place of each link in
    `absolute` and `broken`, so that ignore files apply to these too."""

    top: Path
    origins: dict[str, PurePosixPath] = field(default_factory=dict)  # the path of each entry in the archive
    followed: set[PurePosixPath] = field(default_factory=set)  # the links of the archive that have led to entries
    absolute: dict[str, str] = field(default_factory=dict)  # the targets of links, on whichever node runs a job
    broken: dict[str, str] = field(default_factory=dict)  # the targets of links that the archive does not provide


class _Part(NamedTuple):
    """A path of the archive, and where it is in the copy."""

    origin: PurePosixPath
    place: PurePosixPath


def resolve(top: Path, path: PurePosixPath, followed: set[PurePosixPath]) -> PurePosixPath | None:
    """The path without links, relative to the archive `top`. It need not exist. The result is absolute if a link on
    the way is, and None if the path climbs out of the archive or its links form a loop. `followed` gets the links."""
    reached, waiting, links = PurePosixPath(), list(reversed(path.parts)), 0
    while waiting:
        step = waiting.pop()
        if step.startswith("/"):
            return PurePosixPath("/", *reversed(waiting))
        if step == "..":
            if not reached.parts:
                return None
            reached = reached.parent
        elif os.path.islink(top / reached / step):  # noqa: PTH114 - the name may be too long
            if (links := links + 1) > MAX_STEPS:
                return None
            followed.add(reached / step)
            waiting += reversed((top / reached / step).readlink().parts)
        else:
            reached /= step
    return reached


def copy_folder(top: Path, folder: PurePosixPath, destination: Path) -> SelfContainedFolder:
    """`folder` is a resolved path of the archive `top`, and `destination` does not exist yet. Raises BadTree."""
    try:
        return _Copier(top, destination).copy(_Part(folder, PurePosixPath()))
    except OSError as error:
        raise BadTree(f"it cannot be copied with the targets of its links: {error.strerror}") from None


class _Copier:
    def __init__(self, top: Path, destination: Path) -> None:
        self._top, self._copy = top, SelfContainedFolder(destination)
        # Each part comes with those around it: the folder itself, and the target of each link on the way to it.
        self._waiting: list[tuple[_Part, tuple[_Part, ...]]] = []

    def copy(self, folder: _Part) -> SelfContainedFolder:
        self._waiting.append((folder, (folder,)))
        for _ in range(MAX_PATHS):
            self._add(*self._waiting.pop())
            if not self._waiting:
                return self._copy
        raise BadTree(f"it has more than {MAX_PATHS:,} files with the targets of its links")

    def _add(self, part: _Part, around: tuple[_Part, ...]) -> None:
        source, path = self._top / part.origin, self._copy.top / part.place
        self._copy.origins[str(part.place)] = part.origin
        if source.is_symlink():
            self._add_link(part, around)
        elif not source.is_dir():
            os.link(source, path)
        elif (copied := _place_of(part.origin, around[:-1])) is not None:  # a link has led to a folder above it
            self._link(part.place, copied)
        else:
            path.mkdir()
            names = () if part.origin.name in VERSION_CONTROL else os.listdir(source)  # noqa: PTH208
            self._waiting += [(_Part(part.origin / name, part.place / name), around) for name in names]

    def _add_link(self, link: _Part, around: tuple[_Part, ...]) -> None:
        text = os.readlink(self._top / link.origin)  # noqa: PTH115 - a Path would change the text
        if _stays_inside(text, len(link.place.parts) - len(around[-1].place.parts) - 1):
            (self._copy.top / link.place).symlink_to(text)
            return
        target = resolve(self._top, link.origin, self._copy.followed)
        if target is not None and target.is_absolute():
            self._stand_in(link.place, self._copy.absolute, str(target))
        elif target is not None and (copied := _place_of(target, around)) is not None:
            self._link(link.place, copied)
        elif target is not None and VERSION_CONTROL.isdisjoint(target.parts) and os.path.lexists(self._top / target):
            part = _Part(target, link.place)
            self._waiting.append((part, (*around, part)))
        else:
            self._stand_in(link.place, self._copy.broken, text)

    def _link(self, place: PurePosixPath, target: PurePosixPath) -> None:
        (self._copy.top / place).symlink_to(posixpath.relpath(f"/{target}", f"/{place.parent}"))

    def _stand_in(self, place: PurePosixPath, targets: dict[str, str], target: str) -> None:
        (self._copy.top / place).touch()
        targets[str(place)] = target


def _place_of(origin: PurePosixPath, parts: tuple[_Part, ...]) -> PurePosixPath | None:
    """Where the copy has this path of the archive, if it is in one of these parts."""
    places = (part.place / origin.relative_to(part.origin) for part in parts if origin.is_relative_to(part.origin))
    return next(places, None)


def _stays_inside(target: str, depth: int) -> bool:
    """Whether a tree accepts a link to `target` that is `depth` folders below its top."""
    steps = target.split("/")
    up = steps.count("..")
    return not target.startswith("/") and up <= depth and ".." not in steps[up:]
