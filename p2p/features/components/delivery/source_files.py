"""Decides how each file of a source's folder is read, and reads the growing files and databases. Blocks.

A file that is open for writing is withheld, unless it is a database or a text that is open for appending. Even those
wait at first, and for longer if the program has closed a similar file, so that a file which is written once arrives
complete.
"""

from __future__ import annotations

import math
import os
from collections.abc import Mapping
from contextlib import suppress
from heapq import nlargest
from typing import NamedTuple

from p2p.features.components.delivery import cutting
from p2p.features.components.delivery.cutting import Cutter, LastCut
from p2p.features.components.delivery.editions import EditionFile, FileChangeKind
from p2p.features.components.delivery.truncations import MOST_FILES, Truncations
from p2p.features.components.sqlite.committed import (
    HEADER_BYTES,
    SIDE_SUFFIXES,
    Busy,
    DatabaseLocked,
    committed,
    is_database,
)
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Store
from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots import names, timing
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.followed import InheritedFiles
from p2p.snapshots.storing.files import ChangedSinceListing
from p2p.system.syscalls import birth_time_ns, wait_for_writes
from p2p.transfer.content import CHUNK_BYTES, hash_file
from p2p.transfer.tree import Entry


class _Seen(NamedTuple):
    """What the content of a file showed when it had this stamp, which was first seen `at` that time."""

    stamp: Stamp
    at: float
    is_database: bool = False
    is_text: bool = False  # with at least one whole line
    is_uploaded: bool = False
    identity: int = 0  # see `EditionFile`; an inode alone is soon used again


class Withheld(NamedTuple):
    """Why a file is not delivered yet, and since when.

    `reason` follows the file's name in a message. `is_brief` means that the wait will end within seconds.
    """

    since: float
    reason: str
    is_brief: bool = False


class SourceFiles:
    """The files of a source's folder, and how each of them is read.

    Paths are those of the `activity`'s listing. Call all methods on the job's behalf, except `uploaded`.
    """

    def __init__(self, activity: FileActivity, uploaded: Mapping[bytes, Entry], inherited: InheritedFiles) -> None:
        self._activity = activity
        self._uploaded = uploaded
        self._inherited = inherited
        self._seen: dict[bytes, _Seen] = {}
        self._truncations = Truncations()
        self._databases: set[bytes] = set()
        self._open: dict[bytes, bool] = {}  # as `FileActivity.open`
        self._opened: dict[bytes, _Seen] = {}  # when each was first found open
        self._written_once: set[bytes] = set()  # the sequences of which a file was soon closed
        self._sides: dict[bytes, list[Stamp | None]] = {}  # of each closed database when it was last read
        self.cuts: dict[bytes, LastCut] = {}  # the files of the newest edition
        self.withheld: dict[bytes, Withheld] = {}

    def examine(self, *, is_final: bool = False) -> None:
        """Call it after each scan and check of the writers. The files of a completed job are all final."""
        activity = self._activity
        self._seen = {path: self._see(path, stamp) for path, stamp in activity.listing.items() if stamp.is_file}
        self._databases = {path for path, seen in self._seen.items() if seen.is_database}
        self._watch_truncations()
        abandoned = self._inherited.unclosed(activity.listing)
        self._open = abandoned | activity.open
        self._note_closed()
        self._opened = {path: self._opening(path) for path in self._open}
        self.withheld = {}
        for path, opened in self._opened.items():
            seconds = self._seconds_to_wait(path)
            if is_final and seconds < math.inf:
                continue
            if activity.looked - opened.at < seconds and not self.is_side_file(path):
                is_brief = seconds <= timing.LONGEST_QUIET_SECONDS
                self.withheld[path] = Withheld(opened.at, self._why_open(path), is_brief)
        if not is_final:
            self._withhold_emptied()

    def _note_closed(self) -> None:
        closed = (self._opened.keys() & self._seen.keys()) - self._open.keys() - self._inherited.open.keys()
        continued = set(map(names.sequence_of, self._open.keys() - self.cuts.keys()))
        for path in closed:
            sequence = names.sequence_of(path)
            was_brief = self._activity.looked - self._opened[path].at < timing.LONGEST_SAVE_SECONDS
            if path in self.withheld or (sequence in continued and was_brief and not self.is_side_file(path)):
                self._written_once.add(sequence)

    def _see(self, path: bytes, stamp: Stamp) -> _Seen:
        if path in self._seen and self._seen[path].stamp == stamp:
            return self._seen[path]
        now = self._activity.looked
        if path in self._seen and not (stamp.size or self._seen[path].stamp.size):  # it has only been touched
            now = self._seen[path].at
        location = self._activity.places.locate(path)
        upload = self._uploaded.get(path)
        with suppress(OSError), open_quietly(location) as handle:
            identity = birth_time_ns(location) ^ stamp.inode
            is_uploaded = upload is not None and upload.size == stamp.size and hash_file(handle)[1] == upload.content
            if not stamp.size:
                wait_for_writes(handle)  # a file that is being emptied has its old times, and no descriptor shows it
            start = os.pread(handle, HEADER_BYTES, 0)
            return _Seen(stamp, now, is_database(start), cutting.is_text(handle, stamp.size), is_uploaded, identity)
        return _Seen(stamp, now)

    def _opening(self, path: bytes) -> _Seen:
        """The time starts again for a file that has been replaced or truncated."""
        now = self._seen[path]._replace(at=self._activity.looked)
        before = self._opened.get(path)
        if before is None or before.identity != now.identity or before.stamp.size > now.stamp.size:
            return now
        return now._replace(at=before.at)

    def _seconds_to_wait(self, path: bytes) -> float:
        """For how long a file must have been open before it is delivered."""
        seen = self._seen[path]
        if names.is_event_log(path):  # its readers wait for the rest of a record
            return 0.0
        if names.is_temporary(path) or not (seen.is_database or (self._has_lines(path) and self._open[path])):
            return math.inf
        if self._previous(path):
            return 0.0
        return (
            timing.LONGEST_SAVE_SECONDS if names.sequence_of(path) in self._written_once else timing.SHORT_SAVE_SECONDS
        )

    def _has_lines(self, path: bytes) -> bool:
        return self._seen[path].is_text and not names.is_weights(path) and path not in self._activity.mappers

    def _why_open(self, path: bytes) -> str:
        if path not in self._activity.open:
            return "was left unfinished by an earlier attempt"
        if self._has_lines(path) and not self._open[path]:
            return 'is open for writing (its lines would arrive if it were open for appending, with "a" or >>)'
        return "is open for writing"

    def _watch_truncations(self) -> None:
        """Of the files that were written last. Watching a large model would keep its space after its deletion."""
        stamps = {
            path: seen.stamp
            for path, seen in self._seen.items()
            if seen.stamp.size and not seen.is_database and (seen.is_text or seen.stamp.size < LARGE_BYTES)
        }
        newest = nlargest(MOST_FILES, stamps, key=lambda path: stamps[path].mtime_ns)
        self._truncations.watch({self._activity.places.locate(path): stamps[path] for path in newest})

    def _withhold_emptied(self) -> None:
        """An empty file is usually about to be written, perhaps by a process that the node cannot see."""
        for path, seen in self._seen.items():
            if seen.stamp.size or seen.is_uploaded or path in self._open or self.is_side_file(path):
                continue
            had_content = path in self.cuts and self.cuts[path].version.size > 0
            seconds = timing.LONGEST_QUIET_SECONDS if had_content else timing.FIRST_QUIET_SECONDS
            if self._activity.looked - seen.at < seconds and (had_content or path not in self.cuts):
                self.withheld[path] = Withheld(seen.at, "is empty", is_brief=True)

    # -- kinds of files ------------------------------------------------------------------------------------------------

    def open_paths(self) -> set[bytes]:
        return set(self._open)

    def identity(self, path: bytes) -> int:
        return self._seen[path].identity if path in self._seen else 0

    def keeps_previous(self, path: bytes) -> bool:
        """Whether the last version stands in for an unfinished file. That of a rotated log has another name now."""
        return path in self.cuts and (
            self.cuts[path].version.kind is not FileChangeKind.LINES or bool(self._previous(path))
        )

    def _previous(self, path: bytes) -> LastCut | None:
        """The last version, unless another file has replaced it."""
        cut = self.cuts.get(path)
        return cut if cut is not None and cut.version.identity == self.identity(path) else None

    def is_database(self, path: bytes) -> bool:
        return path in self._databases

    def is_side_file(self, path: bytes) -> bool:
        """Whether it is the journal or the index of a database. It need not exist any more."""
        if not path.endswith(SIDE_SUFFIXES):
            return False
        main = self._seen.get(path.rpartition(b"-")[0])
        return main is not None and (main.is_database or not main.stamp.size)

    def unchanged(self) -> dict[bytes, LastCut]:
        """The closed files of the newest edition that need not be read again."""
        listing = self._activity.listing
        cuts = {path: cut for path, cut in self.cuts.items() if cut.version.kind is FileChangeKind.WHOLE}
        for path in (*self._open, *self._activity.mapped, *self._databases):
            cuts.pop(path, None)
        return {path: cut for path, cut in cuts.items() if cut.stamp == listing.get(path)}

    def uploaded(self, store: Store) -> dict[bytes, LastCut]:
        """The files that are as they were uploaded, and need not be read."""
        cuts = {}
        for path in self._uploaded.keys() & self._seen.keys():
            seen = self._seen[path]
            log = self._seen.get(path + b"-wal")
            has_new_rows = log is not None and log.stamp.size > 0 and not log.is_uploaded
            if seen.is_uploaded and not (has_new_rows or self.is_side_file(path)):
                version = EditionFile.of(self._uploaded[path], seen.stamp.mtime_ns)
                version = version._replace(is_uploaded=True, identity=seen.identity)
                if path in self.cuts or version.is_in(store):
                    cuts[path] = LastCut(seen.stamp, version)
        return cuts

    def is_stream(self, path: bytes) -> bool:
        """Whether it can be read at any moment, so that no edition has to wait for it."""
        if self.is_side_file(path) or (self.is_database(path) and not names.is_temporary(path)):
            return True
        if path in self._open:
            return path not in self.withheld
        cut = self.cuts.get(path)
        if cut is None or cut.version.kind is not FileChangeKind.LINES:
            return False
        if path not in self._seen:  # it has been rotated
            return True
        return cut is self._previous(path) and self._seen[path].stamp.size >= cut.stamp.size

    def is_read_in_pieces(self, path: bytes) -> bool:
        """Any other file is one piece, which it shares with the job's snapshots."""
        seen = self._seen.get(path)
        if seen is None:
            return False
        if self.is_stream(path) or (names.is_log(path) and seen.stamp.size > CHUNK_BYTES):
            return True
        cut = self._previous(path)
        if cut is None:
            return False
        if cut.stamp == seen.stamp:
            return len(cut.version.pieces) > 1
        with suppress(OSError), open_quietly(self._activity.places.locate(path)) as handle:
            return 0 < cut.stamp.size < seen.stamp.size and cutting.extends(handle, seen.stamp, cut)
        return False

    def may_change_unseen(self) -> bool:
        """Neither closing a file nor the end of a commit changes a timestamp."""
        if self.withheld or self._open:
            return True
        return any(
            cut.version.kind is FileChangeKind.LINES and cut.version.size < cut.stamp.size for cut in self.cuts.values()
        )

    # -- reading. These raise Changed, Locked and OSError --------------------------------------------------------------

    def read(self, path: bytes, cutter: Cutter, *, is_final: bool, is_edited: bool) -> LastCut:
        """Unless it `is_edited`, a growing file is assumed to start with its last version. The caller must check it."""
        try:
            if self.is_database(path):
                return self._read_database(path, cutter)
            return self._read_growing(path, cutter, is_final=is_final, is_edited=is_edited)
        except DatabaseLocked:
            raise
        except (Busy, FileNotFoundError, NotADirectoryError):
            raise ChangedSinceListing from None

    def note_edition(self, cuts: dict[bytes, LastCut]) -> None:
        self.cuts = cuts
        databases = (self._databases & cuts.keys()) - self._open.keys()
        self._sides = {path: self._stamps_of_database(path) for path in databases}

    def _stamps_of_database(self, path: bytes) -> list[Stamp | None]:
        return [self._activity.listing.get(path + suffix) for suffix in (b"", *SIDE_SUFFIXES)]

    def _read_database(self, path: bytes, cutter: Cutter) -> LastCut:
        previous = self.cuts.get(path)
        stamps = self._stamps_of_database(path)
        if previous is not None and self._sides.get(path) == stamps:
            return previous
        with committed(self._activity.places.locate(path)) as state:
            if path in self._activity.open and cutting.lacks_pages(state):
                raise ChangedSinceListing
            pieces = cutter.database(state, previous)
        is_replaced = previous is not None and self._previous(path) is None
        if previous is not None and previous.version.pieces == pieces and not is_replaced:
            return LastCut(state.stamp, previous.version, state.overlaid)
        kind = FileChangeKind.WHOLE if is_replaced else FileChangeKind.DATABASE
        saved_ns = max(stamp.mtime_ns for stamp in stamps if stamp is not None)
        version = EditionFile(pieces, state.stamp.mode, saved_ns, kind, identity=self.identity(path))
        return LastCut(state.stamp, version, state.overlaid)

    def _read_growing(self, path: bytes, cutter: Cutter, *, is_final: bool, is_edited: bool) -> LastCut:
        seen = self._seen[path]
        stamp = seen.stamp
        previous = self._previous(path)
        is_settled = is_final or self._activity.looked - seen.at >= timing.LONGEST_QUIET_SECONDS
        is_complete = names.is_event_log(path) or (is_settled and path not in self._open)  # even without a last newline
        is_unchanged = previous is not None and previous.stamp == stamp and not (is_final or is_edited)
        if previous is not None and is_unchanged and (previous.version.size == stamp.size or not is_complete):
            return previous
        with open_quietly(self._activity.places.locate(path)) as handle:
            extended = None
            if previous is not None and not is_edited and cutting.seems_to_extend(handle, stamp, previous):
                extended = previous.version
            is_appended = extended is not None and self._is_appended(path)
            has_lines = path in self._open or (is_appended and seen.is_text and _had_lines(handle, self.cuts[path]))
            size = stamp.size
            if has_lines and not is_complete:
                size = max(cutting.line_start(cutting.reader(handle), size), extended.size if extended else 0)
            pieces = cutter.file(handle, size, extended, grows=True)
        kind = FileChangeKind.LINES if has_lines else FileChangeKind.WHOLE
        version = EditionFile(pieces, stamp.mode, stamp.mtime_ns, kind, identity=seen.identity, is_appended=is_appended)
        return LastCut(stamp, version)

    def _is_appended(self, path: bytes) -> bool:
        """Whether the program has been seen to append to a file that starts with its last version."""
        previous = self.cuts[path]
        if previous.version.kind is FileChangeKind.LINES or previous.version.is_appended:
            return True
        if names.has_header(path):  # a follower that has consumed it gets all of it again, with a warning
            return False
        has_grown = previous.version.size < self._seen[path].stamp.size
        return has_grown and self._truncations.are_ruled_out(self._activity.places.locate(path), previous.stamp)


def _had_lines(handle: int, previous: LastCut) -> bool:
    return previous.version.kind is FileChangeKind.LINES or os.pread(handle, 1, previous.version.size - 1) == b"\n"
