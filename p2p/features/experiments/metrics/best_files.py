"""Notices that a resumed program has replaced its best model.

Some programs, such as Keras and timm, forget their best value when they resume, and overwrite that file at their first
evaluation. Only a metric shows whether the new model is worse, and then the job fails. Without one, the time of the
change is the evidence for a warning.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots import names
from p2p.snapshots.listing.places import Listing, SnapshotPlaces
from p2p.snapshots.restored import Contents
from p2p.transfer.content import hash_file
from p2p.worker.attempt.local_job import LocalJob

MOST_FILES = 20
SAVE_NS, SAVE_NS_PER_BYTE = 100_000_000, 100  # the time that may pass between the files of one save
_BEST = re.compile(rb"(?<![A-Za-z])(?i:best)|Best")
Versions = Mapping[bytes, tuple[int, int, bytes]]  # by the path in a listing: modification time, size and content


class Replaced(NamedTuple):
    """A path in a listing, and the attempt whose last snapshot has the earlier file."""

    path: bytes
    attempt: int


def restored(contents: Contents) -> Versions:
    """The largest files that are named like a best model, or are models that the last save did not rewrite."""
    files = {path: entry for path, entry in contents.entries.items() if entry.is_file and not names.is_log(path)}
    versions = {path: (contents.times.get(path, 0), entry.size, entry.content) for path, entry in files.items()}
    weights = {path for path in files if names.is_weights(path) and not _BEST.search(path)}
    models = {path for path in weights if not _is_checkpoint(names.name_of(path))}
    saved_ns = max((versions[path][0] for path in weights - models), default=0)
    best = [path for path in files if _BEST.search(path) or (path in models and _lags(*versions[path][:2], saved_ns))]
    return {path: versions[path] for path in sorted(best, key=lambda path: -files[path].size)[:MOST_FILES]}


def _is_checkpoint(name: bytes) -> bool:
    return names.is_checkpoint(name) or names.sequence_of(name) != name


def _lags(mtime_ns: int, size: int, saved_ns: float) -> bool:
    """Whether a file is too old to belong to a save."""
    return saved_ns - mtime_ns > SAVE_NS + SAVE_NS_PER_BYTE * size


class BestFiles:
    """`replaced` is set once the attempt has changed one of the `versions`. `suspect` is set if it did so as a program
    that has forgotten its best value would, and later attempts inherit it."""

    def __init__(self, job: LocalJob, versions: Versions, inherited: Replaced | None = None) -> None:
        self._job, self._versions, self._inherited = job, versions, inherited
        self.replaced: Replaced | None = None
        self.suspect = inherited
        self.kept_until = 0.0  # a unix time at which the attempt had replaced none of them
        self._is_early: dict[bytes, bool] = {}  # for each changed file: whether the first saves changed it
        self._early_until_ns = math.inf
        self._times_ns = defaultdict[bytes, set[int]](set)  # of each changed file's versions
        self._saves_ns: set[int] = set()

    @property
    def replaced_saved_at(self) -> float:
        """The unix time at which the files that this attempt has replaced were saved, or 0."""
        return max((self._versions[path][0] / 1e9 for path in self._is_early), default=0.0) if self.replaced else 0.0

    def look(self, listing: Listing | None = None) -> None:
        """Call it between saves. Blocks."""
        if self._versions:
            self._job.act(self._look, listing or SnapshotPlaces(self._job).list())

    def _look(self, listing: Listing) -> None:
        job, started_ns = self._job, (self._job.started_ms or 0) * 1_000_000
        least_size = max(size for _, size, _ in self._versions.values()) / 2
        others = (listing[path] for path in listing.keys() - self._versions.keys() if names.is_weights(path))
        saved_ns = max((stamp.mtime_ns for stamp in others if stamp.size >= least_size), default=0)
        suspects = []
        if saved_ns > started_ns:
            self._saves_ns.add(saved_ns)
        for path, (mtime_ns, size, _) in self._versions.items():
            if (stamp := listing.get(path)) is None or not (path in self._is_early or self._differs(path, stamp)):
                continue
            is_early = self._is_early.setdefault(path, stamp.mtime_ns <= self._early_until_ns)
            self._times_ns[path].add(stamp.mtime_ns)
            if not _BEST.search(path) and len(self._times_ns[path]) >= len(self._saves_ns):
                continue  # it may be a part of every save
            was_improving = not _lags(mtime_ns, size, job.resumption.newest_checkpoint_at * 1e9 or math.inf)
            if is_early and (not was_improving or _lags(stamp.mtime_ns, size, saved_ns or math.inf)):
                suspects.append(path)
        if not self._is_early:
            self.kept_until = saved_ns / 1e9
        if saved_ns > started_ns:  # an evaluation may follow the first save, so allow as much time again
            self._early_until_ns = min(self._early_until_ns, saved_ns + (saved_ns - started_ns))
        if changed := suspects or list(filter(_BEST.search, self._is_early)):
            restored_from = job.spec.snapshots[0]["attempt"] if job.spec.snapshots else job.attempt - 1
            self.replaced = self._inherited or Replaced(changed[0], restored_from)
        self.suspect = self.replaced if suspects else self._inherited

    def _differs(self, path: bytes, stamp: Stamp) -> bool:
        mtime_ns, size, content = self._versions[path]
        if stamp.mtime_ns == mtime_ns or stamp.size != size:
            return stamp.mtime_ns != mtime_ns
        with suppress(OSError), open_quietly(SnapshotPlaces(self._job).locate(path)) as handle:
            return hash_file(handle)[1] != content
        return False
