"""Keeps the node's file system from changing a project. Blocks. Read its files on the job's behalf.

A file is reported with the permissions and the time that it was given, until the job changes them. Some volumes show
fixed permissions, or round times. So the node reads back what it has written, and notes the differences. A job does not
start on a volume that changes its names or links.
"""

from __future__ import annotations

import os
import posixpath
import stat
import tempfile
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgpack

from p2p.job_folder.folder_scan import QuietListing, Stamp, open_quietly, read_manifest
from p2p.job_folder.small_files import write_new
from p2p.snapshots.job import SnapshotJob
from p2p.snapshots.listing.places import Listing, SnapshotPlaces
from p2p.transfer.project_manifest import USUAL_UMASK
from p2p.transfer.tree import MAX_BYTES, Tree, shown

FILE = "project.volume"  # in the attempt's folder, unless the volume stores everything as it is given
_PROGRAMS = (b"\x7fELF", b"#!")  # how the files begin that Linux can execute
_REMEDY = "run the job on another node, or give this one a --data-dir on a Linux file system"


class GivenAttributes(NamedTuple):
    """The permissions and the modification time that the node has set for a file. Each is None if the node has not set
    it."""

    permissions: int | None
    mtime_ns: int | None


class _Difference(NamedTuple):
    given: GivenAttributes
    seen: Stamp


class AttemptVolume:
    """The file system of one attempt's folder. A location is an absolute path in that folder."""

    def __init__(self, job: SnapshotJob) -> None:
        self._folder = job.folder
        self._top = os.fsencode(job.folder)
        self.fixed_bits = 0  # the permissions that do not follow chmod
        self.ignores_case = False
        self._differences: dict[bytes, _Difference] = {}
        with suppress(TypeError, ValueError, OverflowError):  # the job may have written to the file
            fixed_bits, ignores_case, rows = read_manifest(job.folder / FILE, 2 * MAX_BYTES)
            self.fixed_bits = int(fixed_bits) & 0o777
            self.ignores_case = bool(ignores_case)
            for path, given, seen in rows:
                numbers = (None if number is None else int(number) for number in given)
                self._differences[self._top + path] = _Difference(GivenAttributes(*numbers), Stamp(*map(int, seen)))
        self._by_version = {_version(known.seen): known for known in self._differences.values()}
        self._is_program: dict[bytes, tuple[Stamp, bool]] = {}

    def corrected(self, location: bytes, stamp: Stamp) -> Stamp:
        """The stamp as a file system would show it that stores everything."""
        known = self._difference(location, stamp)
        permissions = known.given.permissions
        stamp = stamp._replace(mtime_ns=self.time_of(location, stamp))
        bits = 0o777 if permissions is not None and stamp.mode == known.seen.mode else self.fixed_bits
        if not bits or stamp.is_link:
            return stamp
        if permissions is None:
            permissions = (0o777 if self._is_executable(location, stamp) else 0o666) & ~USUAL_UMASK
        return stamp._replace(mode=(stamp.mode & ~bits) | (permissions & bits))

    def time_of(self, location: bytes, stamp: Stamp) -> int:
        given, seen = self._difference(location, stamp)
        return given.mtime_ns if given.mtime_ns is not None and stamp.mtime_ns == seen.mtime_ns else stamp.mtime_ns

    def _difference(self, location: bytes, stamp: Stamp) -> _Difference:
        known = self._differences.get(location)
        if known is None or _version(known.seen) != _version(stamp):
            known = self._by_version.get(_version(stamp), known)  # the job may have renamed it
        if known is None or stat.S_IFMT(known.seen.mode) != stat.S_IFMT(stamp.mode):
            return _Difference(GivenAttributes(None, None), stamp)
        return known

    def corrections(self, places: SnapshotPlaces, listing: Listing) -> Listing:
        """The `corrected` stamps of a listing. Empty for a volume that needs none."""
        if not (self.fixed_bits or self._differences):
            return {}
        return {path: self.corrected(at, listing[path]) for path, at in locations(places, listing).items()}

    def _is_executable(self, location: bytes, stamp: Stamp) -> bool:
        """Whether the job could have entered or executed it here."""
        if not (stamp.is_file and stamp.mode & stat.S_IXUSR):
            return stamp.is_directory
        checked, is_program = self._is_program.get(location, (None, False))
        if checked != stamp:
            with suppress(OSError), open_quietly(location) as handle:
                is_program = os.pread(handle, 4, 0).startswith(_PROGRAMS)
                self._is_program[location] = stamp, is_program
        return is_program

    def given_permissions(self, location: bytes, *, is_directory: bool) -> int | None:
        known = self._differences.get(location)
        return None if known is None or known.seen.is_directory != is_directory else known.given.permissions

    def note(self, written: Mapping[bytes, GivenAttributes]) -> None:
        """Reads back these locations, for every later `AttemptVolume` of the attempt. Raises OSError."""
        self._probe()
        for location, given in written.items():
            self._differences.pop(location, None)
            with suppress(FileNotFoundError, NotADirectoryError):
                seen = Stamp.of(os.lstat(location))
                if self.fixed_bits or given.mtime_ns not in (None, seen.mtime_ns):
                    self._differences[location] = _Difference(given, seen)
        rows = [(location.removeprefix(self._top), *known) for location, known in self._differences.items()]
        if rows or self.fixed_bits or self.ignores_case:
            write_new(self._folder / FILE, msgpack.packb([self.fixed_bits, self.ignores_case, rows]))
        else:
            (self._folder / FILE).unlink(missing_ok=True)

    def _probe(self) -> None:
        handle, name = tempfile.mkstemp(prefix="probe-", dir=self._folder)
        os.close(handle)
        probe = Path(name)
        try:
            self.ignores_case = probe.with_name(probe.name.upper()).exists()
            for permissions in (0o777, 0o400, 0o600):
                with suppress(OSError):
                    probe.chmod(permissions)
                self.fixed_bits |= (probe.stat().st_mode ^ permissions) & 0o777
        finally:
            probe.unlink()


def _version(stamp: Stamp) -> tuple[int, int, int]:
    return stamp.inode, stamp.size, stamp.mtime_ns


def locations(places: SnapshotPlaces, paths: Iterable[bytes]) -> dict[bytes, bytes]:
    """The location of each path of a listing that is in the attempt's folder."""
    own = filter(places.is_private, (*places.all, *places.returned))
    tops = {place.prefix: os.fsencode(place.path) for place in own}
    found = {}
    for path in paths:
        place = places.of(path)
        if place is not None and place.prefix in tops:
            found[path] = tops[place.prefix] + path.removeprefix(place.prefix)
    return found


class Spellings:
    """Finds the names that exist only because the volume takes them for others."""

    def __init__(self) -> None:
        self._listed: dict[bytes, set[bytes]] = {}

    def is_alias(self, location: bytes) -> bool:
        folder, name = posixpath.split(location)
        if folder not in self._listed:
            try:
                with QuietListing(folder) as entries:
                    self._listed[folder] = set(entries)
            except OSError:
                return False
        return name not in self._listed[folder] and os.path.lexists(location)


def check_upload(job: SnapshotJob, tree: Tree) -> None:
    """`check` for the tree that has just been unpacked."""
    top = os.fsencode(job.work) + b"/"
    links = {top + entry.path for entry in tree.entries if entry.is_link}
    check(job, (top + path for path in tree.by_path() if path), links)


def check(job: SnapshotJob, written: Iterable[bytes], links: Collection[bytes]) -> None:
    """Raises OSError if the volume has changed a name, or the kind of a link, at these locations."""
    spellings = Spellings()
    for location in written:
        if spellings.is_alias(location):
            problem = "does not keep the spelling of {}, or confuses it with a name in another letter case"
        elif location in links and not os.path.islink(location):  # noqa: PTH114 - bytes
            problem = "does not keep the symbolic link {}"
        else:
            continue
        path = shown(os.path.relpath(location, os.fsencode(job.work)))
        raise OSError(f"the node's file system {problem.format(path)}; {_REMEDY}")
