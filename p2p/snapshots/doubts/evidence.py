"""What the node has observed about a job's files, and the doubt that may follow. Times are monotonic seconds."""

from __future__ import annotations

import math
from collections.abc import Collection, Set
from dataclasses import dataclass
from typing import NamedTuple

from p2p.snapshots.doubts.open_files import OpenFiles
from p2p.snapshots.doubts.rhythm import SaveRhythm
from p2p.snapshots.growth import Growth
from p2p.snapshots.listing.places import Listing


class Doubt(NamedTuple):
    """Why the files may be half of a save. `is_certain` means that the file at `path` is unusable. If there are
    `drafts`, nothing would be in doubt without these paths."""

    reason: str
    path: bytes = b""
    is_certain: bool = False
    drafts: frozenset[bytes] = frozenset()


class ProcessEnd(NamedTuple):
    """How a process exited. `was_asked` means that it was signalled to stop, `was_killed` that it died of a signal, and
    `is_unsynced` that its machine restarted, so its last writes may be lost.

    `graceful_from` is when it got SIGTERM, if all its processes exited within the grace period. A shell script dies of
    that signal while the program that it started is still saving.

    `trusted_until` is when its GPU was last known to work, if the GPU has failed.

    The files of an attempt that `is_preempted` are not its job's result, and may have only seconds to leave the host.
    """

    at: float
    was_asked: bool = False
    was_killed: bool = False
    is_unsynced: bool = False
    graceful_from: float = math.inf
    trusted_until: float = math.inf
    is_preempted: bool = False


class Stop(NamedTuple):
    """The state just before the job was signalled to stop. `saving` are the files of a save that were open, and
    `present` are all paths."""

    at: float
    was_settled: bool
    saving: Collection[bytes]
    present: Collection[bytes] = ()


@dataclass(frozen=True, kw_only=True)
class SaveEvidence:
    """The observers among these fields are only queried, which reads no file and no clock."""

    now: float
    listing: Listing
    previous: Listing  # of the last snapshot
    tops: Listing  # the places' own directories
    rhythm: SaveRhythm
    growth: Growth
    open_files: OpenFiles
    checked_scan_at: float  # the start of the last scan after which the open files were checked
    temporary: Set[bytes]  # the paths with a temporary name, unless `resume_with` spells them out
    steady: Set[bytes]  # the sequences whose files had the same size in two successive snapshots
    scan_seconds: float  # the least time between two scans
    stop: Stop | None
    end: ProcessEnd | None  # None while the job runs
    caches: Set[bytes] = frozenset()  # see `SnapshotPlaces.caches`
