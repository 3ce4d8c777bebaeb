"""Finds an attempt's saved work in a snapshot: its new checkpoints, and the results that it has added.

A file is a checkpoint if the user has declared it as one, or if it is named like one. Under any other name, it must
behave like one: it is saved repeatedly, and an attempt that gets it reads it. Logs, metrics and status files count only
after such a read. This is a guess, which ranks snapshots and estimates the work at risk and goodput.

**Whether a job is retried never depends on that guess.** It depends only on the observations that are reported with it,
such as `_has_advanced`, so that renaming a program's files cannot change its retries.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots import names
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.first_access import AccessKind, FirstAccess
from p2p.snapshots.job import SnapshotJob
from p2p.snapshots.names import FileRole
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing.files import SnapshotContents
from p2p.snapshots.trees import SavedNewWork
from p2p.transfer.content import CHUNK_BYTES, chunk_length, count_chunks, digest_of, read_fully
from p2p.transfer.tree import Entry

START_LAG_NS = 10**10  # an older file was copied with its times
MOST_WATCHED = 500  # restored files of an attempt, the newest first
MAX_UNPROVEN_ATTEMPTS = 5  # in which a file that was never restored may count, although its name suggests no checkpoint

SIMILAR_SHARE = 0.1  # by which the sizes of two successive saves may differ
SIMILAR_BYTES = 2  # a counter gains a digit

MOST_DELETED = 1_000  # paths that are remembered after they have left the snapshots; a service deletes without end


class _RestoredSequence(NamedTuple):
    oldest: bytes  # a path
    newest_ns: int


class NewWork:
    """Finds the work that one attempt has saved.

    After a restart of the node, only the times of the files show which are new. `events` must not be shared with the
    resume check, which may watch the same files. `uploaded` returns the entries of the job's working directory.
    """

    def __init__(
        self, job: SnapshotJob, activity: FileActivity, events: FirstAccess, uploaded: Callable[[], Collection[Entry]]
    ) -> None:
        self._job, self._activity, self._events, self._uploaded = job, activity, events, uploaded
        self._at_start: dict[bytes, bytes] = {}  # the content of each restored file
        self._inherited: dict[bytes, Entry] = {}  # the restored files that earlier attempts wrote
        self._restored: dict[bytes, set[bytes]] = {}  # contents, by `_kind`
        self._watches: dict[bytes, int | None] = {}  # of restored files, by path
        self._first: dict[bytes, bytes] = {}  # sequence -> the first content that was seen
        self._read_before_exit: set[bytes] | None = None
        self._results = ResultFiles(activity, Contents())
        self._sequences: dict[bytes, _RestoredSequence] = {}  # by `_sequences_in_folder`

    def start_from(self, contents: Contents, is_read_by_node: Callable[[str], bool]) -> None:
        """Call this after the node's last read of the restored files. `is_read_by_node` gets a file's name. Blocks."""
        places = self._activity.places
        files = [entry for entry in contents.entries.values() if entry.is_file and places.of(entry.path)]
        files = [entry for entry in files if self._may_count(entry.path, contents.unreturned)]
        files.sort(key=lambda entry: -contents.times.get(entry.path, 0))
        for entry in files:
            self._restored.setdefault(_kind(entry.path), set()).add(entry.content)
            self._first.setdefault(names.sequence_of(entry.path), entry.content)
            sequence = _sequences_in_folder(entry.path)
            known = self._sequences.get(sequence) or _RestoredSequence(entry.path, contents.times.get(entry.path, 0))
            self._sequences[sequence] = known._replace(oldest=entry.path)
        self._results = ResultFiles(self._activity, contents)
        self._at_start = {entry.path: entry.content for entry in files}
        uploaded = {entry.content for entry in self._uploaded()}
        self._inherited = {entry.path: entry for entry in files if entry.content not in uploaded}
        paths = [entry.path for entry in files if not is_read_by_node(os.fsdecode(names.name_of(entry.path)))]
        watched = {
            *[path for path in paths if path in self._inherited][:MOST_WATCHED],
            *[path for path in paths if names.role_of(path) < FileRole.ARRAYS][:MOST_WATCHED],
        }
        self._watches = self._job.act(lambda: {path: self._events.watch(places.locate(path)) for path in watched})

    def _may_count(self, path: bytes, unreturned: Collection[bytes]) -> bool:
        """A program that fails at its start may still fill a cache, or clone a repository."""
        return path not in unreturned or self._activity.places.is_for_resuming(path)

    def _read_paths(self) -> set[bytes]:
        if self._read_before_exit is not None:
            return self._read_before_exit
        if not self._watches:
            return set()
        self._events.collect()
        return {path for path, watch in self._watches.items() if self._events.of(watch) is AccessKind.READ}

    def _read_kinds(self) -> set[bytes]:
        """Of the restored files that no name shows to be checkpoints."""
        return {_kind(path) for path in self._read_paths() if names.role_of(path) < FileRole.ARRAYS}

    def has_resumed(self) -> bool:
        """Whether the attempt has read a restored file of another name, and has saved its successor."""
        return not self._read_kinds().isdisjoint(map(_kind, self._activity.growth.changed_sequences()))

    def in_snapshot(self, files: SnapshotContents, without: Collection[bytes]) -> SavedNewWork:
        """`without` are the paths that are unusable, and so are no work."""
        if self._job.started_ms is None:
            return SavedNewWork()
        started_ns = self._job.started_ms * 1_000_000
        kept = (path for path, stamp in files.listing.items() if not stamp.is_directory)
        kept = (path for path in kept if self._may_count(path, files.unreturned))
        written = [path for path in kept if self._is_written(path, files.listing[path], started_ns)]
        usable = [path for path in written if path in files.entries and path not in without]
        own = [path for path in written if self._may_count(path, files.unwritten)]
        read = self._read_paths() & self._inherited.keys()
        return SavedNewWork(
            self._saved_after_ms(files, usable, started_ns),
            was_restored=bool(self._inherited),
            has_changed=bool(files.drafts) or any(self._differs(path, files) for path in own),
            has_advanced=_has_advanced([files.entries[path] for path in usable], self._inherited, read),
        )

    def _differs(self, path: bytes, files: SnapshotContents) -> bool:
        return path not in files.entries or files.entries[path].content != self._at_start.get(path)

    def _saved_after_ms(self, files: SnapshotContents, written: list[bytes], started_ns: int) -> int:
        read = self._read_kinds()
        self._results.note_written(files.entries[path] for path in written)
        changed = [path for path in written if self._has_new_content(path, files)]
        roles = {path: names.role_of(path) for path in changed if self._is_checkpoint(path, read)}
        results = [path for path in changed if self._is_result(path, files)]
        self._note_continued({*roles, *results}, read)
        if not (roles or results):
            return 0
        # A state file may be rewritten far more often than the weights.
        best = max(roles.values(), default=FileRole.LOG)
        saved = [path for path, role in roles.items() if role == best]
        is_for_resuming = bool(roles) and self._is_for_resuming(roles, files)
        if not is_for_resuming:  # otherwise, the program repeats whatever followed its checkpoint
            saved += results
        saved_ns = max(files.listing[path].mtime_ns for path in saved)
        return max((saved_ns - started_ns) // 1_000_000, 1)

    def _is_for_resuming(self, roles: dict[bytes, FileRole], files: SnapshotContents) -> bool:
        """Whether anything shows that another attempt would continue from these checkpoints."""
        best = max(roles.values())
        judged = [path for path, role in roles.items() if role >= min(best, FileRole.ARRAYS)]
        repeated = [path for path in judged if best < FileRole.ARRAYS or self._is_repeated(path, files)]
        is_declared = bool(self._job.spec.resume_with) or any(map(self._activity.places.is_for_resuming, roles))
        return is_declared or bool(repeated) or any(map(names.is_checkpoint, judged))

    def _is_result(self, path: bytes, files: SnapshotContents) -> bool:
        """A program that cannot load its checkpoint may still write a log of any name, which must not count."""
        if self._job.resumption.has_own_checkpoint and not names.is_table(path):
            return False
        return self._results.are_added_in(files.entries[path])

    def _note_continued(self, saved: Collection[bytes], read: Collection[bytes]) -> None:
        """Notes the newest restored file that the `saved` paths continue."""
        newest_ns = 0
        for name in self._sequences.keys() & map(_sequences_in_folder, saved):
            sequence = self._sequences[name]
            if _kind(sequence.oldest) in read or not self._results.is_replaced(sequence.oldest):
                newest_ns = max(newest_ns, sequence.newest_ns)
        self._job.resumption.continues_from = newest_ns / 1e9

    def _is_written(self, path: bytes, stamp: Stamp, started_ns: int) -> bool:
        """A program may save before the runner has noted its start."""
        written_ns, at_start = min(stamp.mtime_ns, stamp.ctime_ns), self._activity.at_start
        if self._activity.is_adopted:
            return written_ns >= started_ns
        is_unchanged = path in at_start and at_start[path].last_write == stamp.last_write
        return not is_unchanged and written_ns >= started_ns - START_LAG_NS

    def _has_new_content(self, path: bytes, files: SnapshotContents) -> bool:
        entry, restored = files.entries.get(path), self._restored.get(_kind(path), ())
        return entry is not None and entry.is_file and entry.size > 0 and entry.content not in restored

    def _is_checkpoint(self, path: bytes, read: Collection[bytes]) -> bool:
        role, activity = names.role_of(path), self._activity
        is_declared = activity.places.is_for_resuming(path)
        is_plain_log = role < FileRole.ARRAYS and names.is_monitoring(path) and activity.growth.is_log(path)
        if is_plain_log and self._job.resumption.has_own_checkpoint and not is_declared:
            return False
        if role >= (FileRole.UNKNOWN if is_declared or self._job.spec.resume_with else FileRole.ARRAYS):
            return True
        if _kind(path) in self._restored:
            return _kind(path) in read or (is_declared and None in self._watches.values())  # reads cannot be seen
        is_saved = (activity.growth.is_repeated(path) or activity.is_adopted) and not activity.growth.is_log(path)
        is_likely = is_declared or (is_saved and not names.is_status(path))
        return is_likely and self._job.attempt <= MAX_UNPROVEN_ATTEMPTS

    def _is_repeated(self, path: bytes, files: SnapshotContents) -> bool:
        """Several shards may belong to one save."""
        content = files.entries[path].content
        has_changed = self._first.setdefault(names.sequence_of(path), content) != content
        return (has_changed or self._activity.growth.is_repeated(path)) and not names.is_shard(path)

    def close(self) -> None:
        """Later reads are the node's own, and do not count."""
        self._read_before_exit = self._read_paths()
        for watch in self._watches.values():
            self._events.forget(watch)


def _kind(path: bytes) -> bytes:
    """Equal for the files of successive saves, even if each attempt has a folder of its own."""
    return names.sequence_of(names.name_of(path))


def _sequences_in_folder(path: bytes) -> bytes:
    """A program that writes the same files into a new folder may have started over."""
    return names.parent_of(path) + b"/" + _kind(path)


# -- observations that use no name -------------------------------------------------------------------------------------


def _has_advanced(written: Collection[Entry], inherited: Mapping[bytes, Entry], read: Collection[bytes]) -> bool:
    """Whether the attempt has read a file that an earlier attempt wrote, and has saved the next version of it.

    The next version has new content. It replaces the file, or is a new file of about the same size, because many
    programs number their saves. A program that fails at the same point again also writes logs, which are neither.
    Retries depend on this, so no file's name is looked at. `read` are paths of `inherited` files.
    """
    old_contents = {entry.content for entry in inherited.values()}
    sizes = {inherited[path].size for path in read}
    return any(
        entry.path in read or (entry.path not in inherited and any(_is_similar(entry.size, size) for size in sizes))
        for entry in written
        if entry.is_file and entry.size and entry.content not in old_contents
    )


def _is_similar(size: int, earlier: int) -> bool:
    return abs(size - earlier) <= max(SIMILAR_SHARE * earlier, SIMILAR_BYTES)


# -- results -----------------------------------------------------------------------------------------------------------


class ResultFiles:
    """Finds the results that one attempt has added to: a file that grows, a database, or a sequence of numbered files.

    A program can continue these without reading them, because it only appends, or skips the files that exist.
    """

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
