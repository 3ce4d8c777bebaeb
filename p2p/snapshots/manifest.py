"""A snapshot's metadata: times and modes, links that point outside their directory, its folder's paths, the files that
it leaves out or could not capture, hard links, the open files in folders that others follow, and the files that the job
has written last.

Programs find their newest checkpoint by its times, and mark finished files by their modes, so those must be restored.

The format is the msgpack array ``[1, times, links, paths, left_out, hard_links, open, statuses, flaws, omitted, given,
written]``. `statuses` has a `FileStatus` or nil for each item of `times`.
"""

from __future__ import annotations

import enum
import os
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple, Self

import msgpack

from coordination.migrations import snapshot_manifest
from p2p.job_folder import folder_paths
from p2p.transfer.tree import BadTree

PATH = b"manifest"  # in the tree of a snapshot
VERSION = 1
MOST_PHRASE_BYTES = 300


class FileStatus(NamedTuple):
    """The metadata of a path that a restore reproduces. `mode` has the permissions and the special bits, but not the
    type of the file."""

    mode: int
    ctime_ns: int
    atime_ns: int


class Flaw(NamedTuple):
    """A path that a snapshot could not capture.

    `phrase` gives the reason, and follows the path's name in a warning. `is_earlier` means that the snapshot has the
    version from an earlier snapshot instead.
    """

    phrase: str
    is_earlier: bool


class SnapshotManifest(NamedTuple):
    """The metadata of one snapshot. All keys are paths as a listing has them.

    `times` are the modification times, in nanoseconds. `paths` are the absolute paths of the job's folder, which
    `folder_paths` describes.
    """

    times: dict[bytes, int]
    links: dict[bytes, bytes]
    paths: Sequence[str] = ()
    left_out: Sequence[bytes] = ()
    hard_links: Sequence[Sequence[bytes]] = ()  # the paths of each file that has several
    open: Mapping[bytes, bool] = {}  # each with whether only for appending
    statuses: Mapping[bytes, FileStatus] = {}
    flaws: Mapping[bytes, Flaw] = {}
    omitted: Sequence[bytes] = ()  # see `OmittedFiles.changed`
    given: Collection[bytes] = ()  # see `UnwrittenFiles.given`
    written: Sequence[WrittenFile] = ()

    def packed(self) -> bytes:
        times = sorted(self.times.items())
        statuses = [self.statuses.get(path) for path, _ in times]
        flaws = [(path, os.fsencode(flaw.phrase), flaw.is_earlier) for path, flaw in sorted(self.flaws.items())]
        items = [VERSION, times, sorted(self.links.items()), [*map(os.fsencode, self.paths)], sorted(self.left_out)]
        items += [self.hard_links, sorted(self.open.items()), statuses, flaws, sorted(self.omitted)]
        items += [sorted(self.given), self.written]
        return bytes(msgpack.packb(items))

    @classmethod
    def unpacked(cls, raw: bytes) -> Self:
        try:
            version, times, links, *later = snapshot_manifest.upgraded(msgpack.unpackb(raw))
            if version == VERSION:
                paths, left_out, groups, open, statuses, flaws, omitted, given, written = later[:9]
                of_paths = ((path, status) for (path, _), status in zip(times, statuses, strict=False) if status)
                return cls(
                    dict(times),
                    dict(links),
                    folder_paths.valid(paths),
                    [*map(os.fsencode, left_out)],
                    [[*map(os.fsencode, group)] for group in groups],
                    dict(open),
                    {path: FileStatus(*map(int, status)) for path, status in of_paths},
                    {os.fsencode(path): _flaw(phrase, is_earlier) for path, phrase, is_earlier in flaws},
                    [*map(os.fsencode, omitted)],
                    [*map(os.fsencode, given)],
                    [*map(WrittenFile.unpacked, written)],
                )
        except (ValueError, TypeError, OverflowError, msgpack.UnpackException) as error:
            raise BadTree(f"the manifest of the snapshot is corrupt: {type(error).__name__}") from None
        raise BadTree(f"the snapshot has version {version}; this build reads {VERSION}")


def _flaw(phrase: bytes, is_earlier: object) -> Flaw:
    return Flaw(os.fsencode(phrase)[:MOST_PHRASE_BYTES].decode(errors="backslashreplace"), bool(is_earlier))


# -- the files that the job has written --------------------------------------------------------------------------------


class Sign(enum.IntEnum):
    """Why a file may be no finished result. It keeps its sign until an attempt continues it. A stored format."""

    NONE = 0
    OPEN = 1  # for writing
    APPENDING = 2  # open, and only for appending
    RECURRING = 3  # it was written at intervals, and the next write was still to be expected
    FAILED = 4  # its attempt ended with an error
    REPEATED = 5  # an attempt has started over, and has appended to it
    PENDING = 6  # it becomes `FAILED` or `NONE` once the end of its attempt is known
    IN_STAGE = 7  # the stage that can have written it was still running
    SKIPPED = 8  # it was the last item of an attempt that did not finish, and a later one has gone on with the next
    INEXACT = 9  # it was restored from a snapshot in which it is a `Flaw`
    INEXACT_READ = 10  # and an attempt has read it. The sign stays if the file is replaced or deleted


class WrittenFile(NamedTuple):
    """A file that `attempt` was the last to write. `start` is its size before the job first appended to it."""

    path: bytes
    attempt: int
    sign: Sign = Sign.NONE
    start: int = 0
    is_rewritten: bool = False  # that attempt has written it several times
    interval_ms: int = 0  # the longest time between two of those writes
    stage: int = 0  # for `IN_STAGE`: the `Stage.program`

    @classmethod
    def unpacked(cls, row: Any) -> Self:
        """Raises ValueError, TypeError and OverflowError."""
        path, attempt, sign, start, is_rewritten, interval_ms, stage, *_ = row
        if not isinstance(path, bytes):
            raise TypeError("a path is not bytes")
        return cls(path, int(attempt), Sign(sign), max(int(start), 0), bool(is_rewritten), int(interval_ms), int(stage))
