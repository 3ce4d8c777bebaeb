"""Finds the files that arrived while their source had them open, and that the follower read only up to then. Blocks.

The node cannot know whether a follower will return to a file, so all of this is a guess, and it decides only about a
warning. The cost depends on the number of open files. Call the methods on the job's behalf, one at a time.
"""

from __future__ import annotations

import math
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from p2p.features.components.delivery.editions import EditionFile, FileChangeKind
from p2p.features.components.delivery.ledger import DeliveredFile
from p2p.features.components.delivery.local_folder import LocalFolder
from p2p.features.components.delivery.reads import AccessTimes, reads_in
from p2p.snapshots import names

AWAITED_SECONDS = 10.0  # a follower that reads a file this soon after its arrival has probably waited for it
CLOSED_SECONDS = 20.0  # for a follower to return to a file that its source has closed
OPEN_SECONDS = 300.0  # the same while the file is still open
MOST_CLOSED = 100  # files with an unread end that are still watched


@dataclass
class _File:
    """A file of which the follower has read at most one version."""

    source: str
    version: EditionFile
    arrived_at: float
    is_open: bool = True  # at its source
    read_at: float | None = None
    behind_since: float | None = None  # when more arrived after that read
    closed_at: float = math.inf
    is_overdue: bool = False
    is_taken: bool = False  # the follower has deleted or moved it


class UnreadEnds:
    """Watches a follower's reads of the files that its sources still have open.

    `taken` has the files that the follower deleted or moved, and of which more arrived later.
    """

    def __init__(self, local: LocalFolder, clock: Callable[[], float] = time.monotonic) -> None:
        self._local = local
        self._clock = clock
        self._reads: AccessTimes | None = None
        self._files: dict[bytes, _File] = {}
        self._settled = defaultdict[str, set[bytes]](set)  # by source, the open files that need no more watching
        self._return_seconds: dict[bytes, float] = {}  # by sequence, the longest time between two reads of one file
        self.taken: set[bytes] = set()

    @property
    def is_watching(self) -> bool:
        return bool(self._files)

    def note_edition(
        self, source: str, open: Collection[bytes], rows: Mapping[bytes, DeliveredFile], arrived: Collection[bytes]
    ) -> None:
        """Call it after a delivery. `open` are the names that this source still writes to, and `arrived` those that
        the follower did not have before."""
        self._settled[source].intersection_update(open)
        for name, file in list(self._files.items()):
            if file.source == source:
                self._update(name, file, rows.get(name), is_open=name in open)
        for name in open:
            row = rows.get(name)
            is_new = name not in self._files and name not in self._settled[source]
            if is_new and row is not None and row.version is not None and self._watch(name, row):
                self._files[name] = _File(source, row.version, self._clock() if name in arrived else -math.inf)
        closed = [name for name, file in self._files.items() if not file.is_open]
        for name in closed[:-MOST_CLOSED]:
            self._forget(name)

    def _update(self, name: bytes, file: _File, row: DeliveredFile | None, *, is_open: bool) -> None:
        now = self._clock()
        file.is_open = is_open
        file.closed_at = math.inf if is_open else min(file.closed_at, now)
        if row is not None and row.version is not None and row.version.pieces != file.version.pieces:
            file.version = row.version
            if file.is_taken:
                self.taken.add(name)
                self._forget(name)
                return
            if file.read_at is not None and file.behind_since is None:
                file.behind_since = now
            self._watch(name, row)
        if not is_open and file.behind_since is None:
            self._forget(name)

    def _watch(self, name: bytes, row: DeliveredFile) -> bool:
        with suppress(OSError):
            self._reads = self._reads or reads_in(self._local.state)
            self._reads.watch(self._local.path(name), max(row.mtime_ns, 0))
            return True
        return False

    def _forget(self, name: bytes) -> None:
        file = self._files.pop(name)
        if file.is_open:
            self._settled[file.source].add(name)
        if self._reads is not None:
            self._reads.forget(self._local.path(name))

    def look(self) -> None:
        """Notes what the follower has done. Call it before the node reads or changes the files."""
        if self._reads is None:
            return
        self._reads.collect()
        for name, file in list(self._files.items()):
            path = self._local.path(name)
            try:
                if self._reads.was_read(path, path.lstat()):
                    self._note_read(name, file)
            except OSError:
                file.is_taken = True
                file.read_at = self._clock() if file.read_at is None else file.read_at

    def ignore_own_reads(self) -> None:
        if self._reads is not None:
            self._reads.discard()

    def _note_read(self, name: bytes, file: _File) -> None:
        now = self._clock()
        if file.read_at is None:
            file.read_at = now
        elif file.behind_since is not None:
            sequence = names.sequence_of(name)
            self._return_seconds[sequence] = max(self._return_seconds.get(sequence, 0.0), now - file.read_at)
            self._forget(name)

    def while_running(self) -> set[bytes]:
        """The files to which the follower should have returned by now."""
        for name, file in self._files.items():
            if not file.is_overdue and self._is_overdue(name, file, OPEN_SECONDS):
                file.is_overdue = not self._is_being_read(name, file)
        return {name for name, file in self._files.items() if file.is_overdue}

    def _is_being_read(self, name: bytes, file: _File) -> bool:
        """A slow reader of a text may still be working on its buffer. The search reads all of the job's descriptors,
        so the file's time starts again. An idle connection to a database shows nothing."""
        if file.version.kind is FileChangeKind.DATABASE or not self._local.is_open(name):
            return False
        file.behind_since = self._clock()
        file.closed_at = max(file.closed_at, file.behind_since)
        return True

    def after_exit(self) -> set[bytes]:
        """A follower may well finish before its sources do, so an open file alone is no reason for a warning."""
        found = set()
        for name, file in self._files.items():
            if file.read_at is None:
                continue
            was_awaited = file.read_at - file.arrived_at <= AWAITED_SECONDS
            never_returns = names.sequence_of(name) not in self._return_seconds
            if (never_returns and (was_awaited or not file.is_open)) or self._is_overdue(name, file, CLOSED_SECONDS):
                found.add(name)
        return found

    def _is_overdue(self, name: bytes, file: _File, open_seconds: float) -> bool:
        """A follower that has returned to a similar file gets twice the time that it took then."""
        if file.behind_since is None:
            return False
        due_at = min(file.behind_since + open_seconds, file.closed_at + CLOSED_SECONDS)
        return self._clock() >= due_at + 2 * self._return_seconds.get(names.sequence_of(name), 0.0)
