"""Copies a folder of an unpacked archive, so that it needs nothing else of the archive. Blocks.

A link to another part of the archive is replaced by a copy of its target. Links are resolved here, one step at a time,
because the kernel would follow one that leaves the archive to this machine's own files.

Links can multiply a small archive, so all copies of one archive share a `Budget`.
"""

from __future__ import annotations

import os
import posixpath
import stat
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from p2p.transfer.sending.choose import GITS, OWN, VERSION_CONTROL
from p2p.transfer.tree import BadTree, shown

MAX_STEPS = 40  # links on the way to one target, as in Linux
MAX_COPIES = 100  # of one folder in one working directory; it is copied once for each path that leads to it
# For all working directories of an archive together:
MAX_PATHS = 100_000
MAX_BYTES = 1 << 30
MAX_IGNORE_BYTES = 1 << 20
MAX_IGNORE_LINES = 30_000  # each becomes a regular expression
MAX_LOOKUPS = 500_000  # of the names in the targets of links


class Allowance:
    """What is left of one limit."""

    def __init__(self, limit: int, described: str) -> None:
        self._left, self._described = limit, described

    def spend(self, amount: int) -> None:
        """Raises BadTree."""
        self._left -= amount
        if self._left < 0:
            problem = f"with the targets of their links, the folders of the archive have more than {self._described}"
            raise BadTree(f"{problem}; use p2pctl jobs apply")


class Budget:
    """The limits that the copies of one archive share."""

    def __init__(self) -> None:
        self.paths = Allowance(MAX_PATHS, f"{MAX_PATHS:,} files")
        self.bytes = Allowance(MAX_BYTES, f"{MAX_BYTES >> 20:,} MiB")
        self.ignore_bytes = Allowance(MAX_IGNORE_BYTES, f"{MAX_IGNORE_BYTES >> 20} MiB of ignore files")
        self.ignore_lines = Allowance(MAX_IGNORE_LINES, f"{MAX_IGNORE_LINES:,} lines of ignore files")
        self.lookups = Allowance(MAX_LOOKUPS, f"{MAX_LOOKUPS:,} names in the paths that links lead through")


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


def resolve(top: Path, path: PurePosixPath, followed: set[PurePosixPath], budget: Budget) -> PurePosixPath | None:
    """The path without links, relative to the archive `top`. It need not exist. The result is absolute if a link on
    the way is, and None if the path climbs out of the archive or its links form a loop. `followed` gets the links."""
    reached: list[str] = []
    waiting, links = list(reversed(path.parts)), 0
    while waiting:
        budget.lookups.spend(1)
        step = waiting.pop()
        if step.startswith("/"):
            return PurePosixPath("/", *reversed(waiting))
        if step == "..":
            if not reached:
                return None
            reached.pop()
        elif os.path.islink(name := "/".join([str(top), *reached, step])):  # noqa: PTH114 - the name may be too long
            if (links := links + 1) > MAX_STEPS:
                return None
            followed.add(PurePosixPath(*reached, step))
            waiting += reversed(Path(name).readlink().parts)
        else:
            reached.append(step)
    return PurePosixPath(*reached)


def copy_folder(top: Path, folder: PurePosixPath, destination: Path, budget: Budget) -> SelfContainedFolder:
    """`folder` is a resolved path of the archive `top`, and `destination` does not exist yet. Raises BadTree."""
    try:
        return _Copier(top, destination, budget).copy(_Part(folder, PurePosixPath()))
    except OSError as error:
        raise BadTree(f"it cannot be copied with the targets of its links: {error.strerror}") from None


class _Copier:
    def __init__(self, top: Path, destination: Path, budget: Budget) -> None:
        self._top, self._copy, self._budget = top, SelfContainedFolder(destination), budget
        # Each part comes with those around it: the folder itself, and the target of each link on the way to it.
        self._waiting: list[tuple[_Part, tuple[_Part, ...]]] = []
        self._copies: Counter[PurePosixPath] = Counter()  # of each folder

    def copy(self, folder: _Part) -> SelfContainedFolder:
        self._waiting.append((folder, (folder,)))
        while self._waiting:
            self._add(*self._waiting.pop())
        for place in self._copy.origins:
            if posixpath.basename(place) in (OWN, GITS) and (file := self._copy.top / place).is_file():
                self._budget.ignore_bytes.spend(file.stat().st_size)
                self._budget.ignore_lines.spend(len(file.read_bytes().splitlines()))
        return self._copy

    def _add(self, part: _Part, around: tuple[_Part, ...]) -> None:
        source, path = f"{self._top}/{part.origin}", f"{self._copy.top}/{part.place}"  # a Path costs more than a link
        self._copy.origins[str(part.place)] = part.origin
        status = os.lstat(source)
        if stat.S_ISLNK(status.st_mode):
            self._add_link(part, around)
        elif not stat.S_ISDIR(status.st_mode):
            self._budget.bytes.spend(status.st_size)
            os.link(source, path)
        elif (copied := _place_of(part.origin, around[:-1])) is not None:  # a link has led to a folder above it
            self._link(part.place, copied)
        else:
            self._count_copy(part.origin)
            Path(path).mkdir()
            names = () if part.origin.name in VERSION_CONTROL else os.listdir(source)  # noqa: PTH208
            self._budget.paths.spend(len(names))
            self._waiting += [(_Part(part.origin / name, part.place / name), around) for name in names]

    def _count_copy(self, folder: PurePosixPath) -> None:
        self._copies[folder] += 1
        if self._copies[folder] > MAX_COPIES:
            problem = f"its links lead to the folder {shown(os.fsencode(folder))} by more than {MAX_COPIES} paths"
            raise BadTree(f"{problem}, and each needs a copy; move that folder into the working directory")

    def _add_link(self, link: _Part, around: tuple[_Part, ...]) -> None:
        text = os.readlink(self._top / link.origin)  # noqa: PTH115 - a Path would change the text
        if _stays_inside(text, len(link.place.parts) - len(around[-1].place.parts) - 1):
            (self._copy.top / link.place).symlink_to(text)
            return
        target = resolve(self._top, link.origin, self._copy.followed, self._budget)
        if target is not None and target.is_absolute():
            self._stand_in(link.place, self._copy.absolute, str(target))
        elif target is not None and (copied := _place_of(target, around)) is not None:
            self._link(link.place, copied)
        elif target is not None and VERSION_CONTROL.isdisjoint(target.parts) and os.path.lexists(self._top / target):
            if len(around) > MAX_STEPS:
                raise BadTree(f"the path to {shown(os.fsencode(target))} leads through more than {MAX_STEPS} links")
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
