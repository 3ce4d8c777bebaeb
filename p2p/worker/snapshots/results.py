"""Recognizes results that a program adds to: a file that grows, a database, or a sequence of numbered files.

A program can continue these without reading them, because it only appends, or skips the files that exist.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from p2p.transfer.content import CHUNK_BYTES, chunk_length, count_chunks, digest_of, read_fully
from p2p.transfer.tree import Entry
from p2p.worker.folders.folder_scan import open_quietly
from p2p.worker.snapshots import names
from p2p.worker.snapshots.activity import FileActivity
from p2p.worker.snapshots.restore import Contents

MOST_DELETED = 1_000  # paths that are remembered after they have left the snapshots; a service deletes without end


class ResultFiles:
    """Finds the results that one attempt has added to its files."""

    def __init__(self, activity: FileActivity, restored: Contents) -> None:
        self._activity = activity
        self._restored = restored
        self._first_sizes: dict[bytes, int] = {}
        self._is_extended: dict[bytes, bool] = {}  # of the restored files that the attempt has written to

    def note_written(self, entries: Iterable[Entry]) -> None:
        """Call this for each snapshot, with the files that the attempt has written to. Blocks."""
        job, present = self._activity.places.job, set()
        for entry in entries:
            present.add(entry.path)
            self._first_sizes.setdefault(entry.path, entry.size)
            old = self._restored.entries.get(entry.path)
            if old is None or not old.size or old.content == entry.content or entry.path in self._is_extended:
                continue
            has_grown = entry.size > old.size and names.may_be_results(entry.path)
            self._is_extended[entry.path] = has_grown and job.act(self._has_last_chunk, old)
        if len(self._first_sizes) > len(present) + len(self._restored.entries) + MOST_DELETED:
            kept = self._first_sizes.keys() & {*present, *self._restored.entries}
            self._first_sizes = {path: self._first_sizes[path] for path in kept}

    def _has_last_chunk(self, old: Entry) -> bool:
        last = count_chunks(old.size) - 1
        with suppress(OSError), open_quietly(self._activity.places.locate(old.path)) as handle:
            chunk = read_fully(handle, chunk_length(old.size, last), last * CHUNK_BYTES)
            return old.content.endswith(digest_of(chunk))
        return False

    def is_replaced(self, path: bytes) -> bool:
        """Whether the attempt has written a restored file again from its start."""
        return path in self._first_sizes and not self._is_extended.get(path, False)

    def are_added_in(self, entry: Entry) -> bool:
        """Whether a file with new content adds to the job's results."""
        path, growth = entry.path, self._activity.growth
        if not names.may_be_results(path):
            return False
        if path in self._is_extended:
            return self._is_extended[path]
        if names.is_table(path) or names.is_numbered(path) or growth.is_log(path):
            return True
        return entry.size > self._first_sizes[path] and not growth.is_repeated(path)
