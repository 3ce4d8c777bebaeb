"""Records the files that one attempt writes, and observes what it does with those of earlier attempts. Blocks.

`EarlierWork.start_from` watches the restored files, and `record` describes the written ones for each snapshot. After a
successful exit, `faults` passes the observations to `rules`, and `explain_faults` words the result.
"""

from __future__ import annotations

import heapq
import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import filterfalse
from typing import NamedTuple

import msgpack

from coordination.job_warnings import first_of
from coordination.jobs import outcome
from p2p.job_folder.folder_scan import Stamp, open_quietly, read_manifest
from p2p.job_folder.small_files import write_new
from p2p.snapshots import followed, formats, names, timing
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.doubts.evidence import ProcessEnd
from p2p.snapshots.earlier_work import excuses, rules
from p2p.snapshots.earlier_work.rules import WINDOW_BYTES, Appended, Change, Restored, Version
from p2p.snapshots.first_access import AccessKind, FirstAccess
from p2p.snapshots.job import RestoredFaults, SnapshotJob
from p2p.snapshots.listing.places import Listing, user_path
from p2p.snapshots.manifest import Sign, WrittenFile
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing.files import SnapshotContents
from p2p.snapshots.writers import writing_stage
from p2p.system import inotify
from p2p.transfer.content import CHUNK_BYTES, chunk_length, count_chunks, digest_of, read_fully
from p2p.transfer.tree import Entry

FILE = "earlier.manifest"  # in the attempt's folder, so that it outlasts a restart of the node
MOST_FILES = 200  # in a record: those with a sign, and then the newest
LATE_FACTOR, LATE_SECONDS = 2, 1.0  # a write that is this much later than the longest interval is no longer expected
_DIGEST_BYTES = len(digest_of(b""))
_OPEN = (Sign.OPEN, Sign.APPENDING)

MOST_TEXT_BYTES = 1 << 20
MOST_COMPARED = 20
LEAST_ALIKE = 3  # fewer may agree by chance

# The queue has cleared the number itself by now. A later part of the error may quote the program.
_EXIT_CODE = re.compile(r"(?:rank \d+ on \S+: )?(?:(?!: ).)*?\bexit code (\d+)")


class Watches:
    """The inotify instances for all attempts of a node."""

    def __init__(self) -> None:
        self.reads, self.reopenings = FirstAccess(), FirstAccess(inotify.CLOSE_WRITE)

    def close_if_unused(self) -> None:
        self.reads.close_if_unused()
        self.reopenings.close_if_unused()


class _Inherited(NamedTuple):
    file: WrittenFile
    version: Version
    last_digest: bytes  # of its last chunk


class EarlierWork:
    """For one attempt. A service and a session have no result, so they are not judged. Neither are followed folders,
    which have rules of their own. After a restart of the node, reads are unknown, except the recorded ones of inexact
    files."""

    def __init__(self, activity: FileActivity, watches: Watches) -> None:
        self._activity, self._places, self._job = activity, activity.places, activity.places.job
        self._watches = watches
        self._reads: dict[bytes, int | None] = {}
        self._reopenings: dict[bytes, int | None] = {}
        self._accesses: tuple[dict[bytes, AccessKind], set[bytes]] | None = None  # once the watches are closed
        self._signed: Mapping[bytes, Sign] = {}  # the attempt's own files in its last record
        self._seen_open: set[bytes] = set()
        self._stage_of: dict[bytes, int] = {}  # for those with the sign `IN_STAGE`
        self._programs: set[int] = set()  # of the stages that it was seen to run
        self._followed_tops = tuple(map(followed.top_of, self._job.spec.followed))
        self._applies = not (self._job.spec.service or self._job.spec.interactive)

    # -- before the attempt starts -------------------------------------------------------------------------------------

    def start_from(self, contents: Contents) -> None:
        """Call it after the node's last read of the restored files, once `FileActivity.at_start` is set."""
        if self._applies and (contents.written or contents.flaws):
            self._job.act(self._start_from, contents)

    def _start_from(self, contents: Contents) -> None:
        listing, inherited = self._activity.at_start, []
        excused = rules.left_to_lower_ranks(contents.written, contents.written_by_lower_ranks)
        files = {file.path: self._after_ending(file) for file in contents.written}
        for path in sorted(filterfalse(self._is_followed, contents.flaws)):
            file = files.get(path, WrittenFile(path, self._job.attempt - 1))
            files[path] = file if file.sign is Sign.INEXACT_READ else file._replace(sign=Sign.INEXACT)
        for file in files.values():
            is_excused = file.path in excused and file.sign in rules.UNFINISHED
            stamp, entry = listing.get(file.path), contents.entries.get(file.path)
            if stamp is not None and entry is not None and stamp.is_file:
                judged = file._replace(sign=Sign.NONE) if is_excused else file
                inherited.append(_Inherited(judged, _version(stamp, entry), entry.content[-_DIGEST_BYTES:]))
            elif file.sign is Sign.INEXACT_READ:  # it has been deleted, but the other files descend from it
                inherited.append(_Inherited(file, Version(0, 0), b""))
            elif file.sign is Sign.INEXACT and stamp is not None and stamp.is_file:  # the job has its uploaded version
                inherited.append(_Inherited(file, _version(stamp, None), b""))
        self._remember(inherited)
        for file, _, _ in inherited:
            self._reads[file.path] = self._watches.reads.watch(location := self._places.locate(file.path))
            if file.sign in _OPEN or names.has_rows(file.path):
                self._reopenings[file.path] = self._watches.reopenings.watch(location)

    def _remember(self, inherited: list[_Inherited]) -> None:
        write_new(draft := self._job.folder / f".{FILE}", msgpack.packb(inherited))
        draft.replace(self._job.folder / FILE)  # a crash or a full disk must not lose the earlier record
        self._inherited = inherited

    def _after_ending(self, file: WrittenFile) -> WrittenFile:
        """A user who retries a job by hand has seen its error, so a file that was written once counts as finished."""
        failure = self._job.spec.failed_attempt(file.attempt)
        if failure is None or file.sign not in (Sign.PENDING, Sign.SKIPPED, *rules.UNFINISHED):
            return file._replace(sign=Sign.NONE) if file.sign is Sign.PENDING else file
        if failure.is_retried_by_hand and not file.is_rewritten:
            return file._replace(sign=Sign.NONE)
        return file if file.sign is Sign.SKIPPED else file._replace(sign=Sign.FAILED)

    @cached_property
    def _inherited(self) -> list[_Inherited]:
        """The job may have put anything in the place of the file."""
        if self._job.attempt == 1 or not self._activity.is_adopted:
            return []
        found = []
        with suppress(ValueError, TypeError, OverflowError):
            for file, (size, mtime_ns, content), digest in self._job.act(read_manifest, self._job.folder / FILE):
                version = Version(int(size), int(mtime_ns), content)
                found.append(_Inherited(WrittenFile.unpacked(file), version, digest))
        return [old for old in found if self._places.of(old.file.path)]

    # -- for its snapshots ---------------------------------------------------------------------------------------------

    def record(
        self, files: SnapshotContents, end: ProcessEnd | None = None, *, is_completed: bool = False
    ) -> list[WrittenFile]:
        """The record for a snapshot of these files. `end` is None while the attempt runs."""
        if not self._applies:
            return []
        written, attempt = self._written(files), self._observed(files)
        faults = {file.path: file for file in attempt.faults()}
        self._remember_inexact_reads({path: file for path, file in faults.items() if file.sign is Sign.INEXACT_READ})
        earlier = {old.path: old for old in attempt.restored}
        newest = heapq.nlargest(MOST_FILES, written, key=lambda path: written[path].mtime_ns)
        own = {path: written[path] for path in (*newest, *(self._activity.open.keys() & written.keys()))}
        self._signed = {} if is_completed else self._job.act(self._signs, own, end)
        record = {path: self._own(path, earlier.get(path)) for path in own}
        skipped = {old.path for old in attempt.skipped_items}
        for path, old in earlier.items():
            if path in files.listing and path not in written:
                sign = Sign.SKIPPED if path in skipped else Sign.NONE
                record[path] = old.file if old.file.sign is Sign.INEXACT else old.file._replace(sign=sign)
        record |= {
            path: file for path, file in faults.items() if path in files.listing or file.sign is Sign.INEXACT_READ
        }

        def precedence(file: WrittenFile) -> tuple[bool, int]:
            mtime_ns = files.listing[file.path].mtime_ns if file.path in files.listing else 0
            return file.sign not in (Sign.NONE, Sign.PENDING), mtime_ns

        return sorted(heapq.nlargest(MOST_FILES, record.values(), key=precedence))

    def _remember_inexact_reads(self, read: Mapping[bytes, WrittenFile]) -> None:
        """A restart of the node loses the watches, and the file may look replaced by then."""
        inherited = [old._replace(file=read.get(old.file.path, old.file)) for old in self._inherited]
        if inherited != self._inherited:
            self._job.act(self._remember, inherited)

    def look(self) -> bool:
        """Call it after each scan. Returns whether a file that was unfinished in the last record is finished now, which
        changes no timestamp."""
        activity = self._activity
        self._seen_open = {*filter(activity.listing.__contains__, self._seen_open), *activity.open}
        if {old.file.stage for old in self._inherited if old.file.sign is Sign.IN_STAGE} - self._programs:
            activity.check_writers()
        self._programs.update(stage.program for stage in activity.stages)
        return not all(self._holds(sign, path) for path, sign in self._signed.items())

    def _holds(self, sign: Sign, path: bytes) -> bool:
        activity = self._activity
        if sign is Sign.IN_STAGE:
            return path in activity.listing and self._writing_stage(activity.listing[path]) == self._stage_of[path]
        return path in activity.open if sign in _OPEN else self._is_recurring(path, activity.looked)

    def _written(self, files: SnapshotContents) -> Listing:
        """The files that this attempt has written, without caches and followed folders."""
        activity, started_ns = self._activity, (self._job.started_ms or 0) * 1_000_000
        inherited = {old.file.path: old.version for old in self._inherited}

        def is_written(path: bytes, stamp: Stamp) -> bool:
            if path in inherited:
                return (stamp.size, stamp.mtime_ns) != inherited[path][:2]
            if activity.is_adopted:
                return min(stamp.mtime_ns, stamp.ctime_ns) >= started_ns
            return path not in activity.at_start or activity.at_start[path].last_write != stamp.last_write

        changed = {path: stamp for path, stamp in files.listing.items() if stamp.is_file and is_written(path, stamp)}
        paths = changed.keys() - files.unreturned - files.unwritten if changed else ()
        return {path: changed[path] for path in paths if not self._is_followed(path)}

    def _is_followed(self, path: bytes) -> bool:
        return path.startswith(self._followed_tops)

    def _own(self, path: bytes, earlier: Restored | None) -> WrittenFile:
        activity = self._activity
        if earlier is not None:
            start = earlier.file.start if earlier.change is Change.APPENDED else 0
        else:
            start = activity.at_start[path].size if path in activity.at_start else 0
        sign = self._signed.get(path, Sign.PENDING)
        is_rewritten = activity.growth.is_rewritten(path) or activity.growth.is_log(path)
        interval_ms = int(activity.growth.pace(path).longest_seconds * 1000)
        return WrittenFile(path, self._job.attempt, sign, start, is_rewritten, interval_ms, self._stage_of.get(path, 0))

    def _signs(self, own: Listing, end: ProcessEnd | None) -> dict[bytes, Sign]:
        activity = self._activity
        work = {path: stamp for path, stamp in own.items() if not excuses.is_log(path)}
        newest_ns = max((stamp.mtime_ns for stamp in work.values()), default=0)
        newest = {path for path, stamp in work.items() if stamp.mtime_ns == newest_ns}
        now = activity.looked if end is None else end.at
        self._stage_of = {path: stage for path in newest if (stage := self._writing_stage(work[path])) is not None}
        signs = dict.fromkeys(self._stage_of, Sign.IN_STAGE)
        signs |= {path: Sign.RECURRING for path in newest if self._is_recurring(path, now)}
        for path in work.keys() & activity.open.keys():
            if self._is_open(path, work[path], end, is_newest=path in newest):
                signs[path] = Sign.APPENDING if activity.open[path] else Sign.OPEN
        return signs

    def _writing_stage(self, stamp: Stamp) -> int | None:
        stage = writing_stage(stamp.size, stamp.mtime_ns, self._activity.stages)
        return None if stage is None else stage.program

    def _is_recurring(self, path: bytes, now: float) -> bool:
        """Whether it was saved twice, and the next save is not overdue. One save that was seen in progress may have
        grown, and have completed its header at the end."""
        activity = self._activity
        pace, was_open = activity.growth.pace(path), path in self._seen_open
        is_saved_again = pace.rewrites > 1 if was_open else pace.rewrites > 0 or activity.growth.is_log(path)
        if path not in activity.listing or not is_saved_again:
            return False
        quiet_seconds = now - activity.written_at(activity.listing[path])
        return pace.longest_seconds > 0 and quiet_seconds <= LATE_FACTOR * pace.longest_seconds + LATE_SECONDS

    def _is_open(self, path: bytes, stamp: Stamp, end: ProcessEnd | None, *, is_newest: bool) -> bool:
        """The last check of the open files precedes the end, and is recent only if the node has stopped the job. A
        program that handles that signal, or writes on after it, finishes its files."""
        activity = self._activity
        if path in activity.mappers or activity.growth.is_whole(path) or formats.stays_open(self._places.locate(path)):
            return False
        if end is None:
            return True
        if not end.was_asked:
            return is_newest
        return end.was_killed and activity.written_at(stamp) <= end.graceful_from + timing.MOMENT_SECONDS

    # -- what it has done with the restored files ----------------------------------------------------------------------

    def faults(self, files: SnapshotContents) -> list[WrittenFile]:
        """The files for which an attempt that has left these `files` must not complete its job."""
        attempt, locate = self._observed(files), self._places.locate

        def is_cut_short(item: Restored) -> bool:
            others = {locate(path): is_finished for path, is_finished in attempt.other_items(item).items()}
            return self._job.act(_is_item_cut_short, locate(item.path), others)

        return [*attempt.faults(), *(item.file for item in attempt.skipped_items if is_cut_short(item))]

    def _observed(self, files: SnapshotContents) -> rules.Attempt:
        job = self._job
        if not self._inherited:
            return rules.Attempt(job.attempt, (), {})
        written = self._written(files)
        new = written.keys() - {old.file.path for old in self._inherited}
        created = {path: _version(written[path], files.entries.get(path)) for path in new}
        moved = {version[:2] for version in created.values()} & {old.version[:2] for old in self._inherited}
        restored: list[Restored] = job.act(list, self._restored(files, moved))
        created = {path: version for path, version in created.items() if version[:2] not in moved}
        is_told = bool(job.preparation.resume_arguments) or job.spec.checkpoint is not None
        is_told = is_told or (self._activity.is_adopted and bool(job.spec.resume_with))
        programs = None if self._activity.is_adopted else self._programs
        return rules.Attempt(job.attempt, restored, created, is_told, job.nodes, programs)

    def _restored(self, files: SnapshotContents, moved: Collection[tuple[int, int]]) -> Iterable[Restored]:
        accesses, reopened = self._accesses or self._collect()
        for old in self._inherited:
            path, access = old.file.path, accesses.get(old.file.path, AccessKind.UNKNOWN)
            was_read = None if access is AccessKind.UNKNOWN else access is AccessKind.READ
            now, appended = files.listing.get(path), None
            if now is None:
                change = Change.NONE if old.version[:2] in moved else Change.OTHER
            elif _is_unchanged(old.version, _version(now, files.entries.get(path))):
                change = Change.REOPENED if path in reopened else Change.NONE
            else:
                appended = self._appended(old) if now.size > old.version.size else None
                change = Change.OTHER if appended is None else Change.APPENDED
                if old.file.sign is Sign.INEXACT and access is AccessKind.NONE:
                    was_read = now.inode == self._activity.at_start[path].inode  # a writable memory map causes no event
            yield Restored(old.file, old.version, was_read, change, appended, self._places.is_for_resuming(path))

    def _appended(self, old: _Inherited) -> Appended | None:
        """None if the restored content is gone."""
        size, start = old.version.size, old.file.start if old.file.start < old.version.size else 0
        with suppress(OSError), open_quietly(self._places.locate(old.file.path)) as handle:
            if size and _last_digest(handle, size) == old.last_digest:
                length = min(size - start, WINDOW_BYTES)
                first, last = os.pread(handle, length, start), os.pread(handle, length, size - length)
                return Appended(first, last, os.pread(handle, WINDOW_BYTES, size))
        return None

    def _collect(self) -> tuple[dict[bytes, AccessKind], set[bytes]]:
        """The first access to each restored file, and the files that were opened for writing."""
        reads, reopenings = self._watches.reads, self._watches.reopenings
        reads.collect()
        reopenings.collect()
        reopened = {path for path, watch in self._reopenings.items() if reopenings.of(watch) is AccessKind.WRITTEN}
        return {path: reads.of(watch) for path, watch in self._reads.items()}, reopened

    def close(self) -> None:
        """Later reads are the node's own, and do not count."""
        if self._accesses is None and self._reads:
            self._accesses = self._collect()
            for events, watches in ((self._watches.reads, self._reads), (self._watches.reopenings, self._reopenings)):
                for watch in watches.values():
                    events.forget(watch)


def _last_digest(handle: int, size: int) -> bytes:
    last = count_chunks(size) - 1
    return digest_of(read_fully(handle, chunk_length(size, last), last * CHUNK_BYTES))


def _is_unchanged(old: Version, now: Version) -> bool:
    """On a file system with coarse times, only the content may show a rewrite."""
    return now[:2] == old[:2] and now.content in (b"", old.content)


def _version(stamp: Stamp, entry: Entry | None) -> Version:
    return Version(stamp.size, stamp.mtime_ns, b"" if entry is None else digest_of(entry.content))


# -- comparing the result for one item of a list with the others -------------------------------------------------------


class Extent(NamedTuple):
    """Each field can be smaller in a file that is cut short. `length` counts the lines of a text, and else bytes."""

    is_well_formed: bool
    ends_line: bool
    length: int


def _is_item_cut_short(location: bytes, others: Mapping[bytes, bool]) -> bool:
    """Whether it lacks something in which all finished items agree. `others` says of each whether it is known to be
    finished."""
    own = _extent(location)
    compared = [(extent, others[other]) for other in sorted(others)[:MOST_COMPARED] if (extent := _extent(other))]
    for field, value in enumerate(own or ()):
        usual = [extent[field] for extent, is_finished in compared if is_finished or extent[field] > value]
        if len(usual) >= LEAST_ALIKE and len(set(usual)) == 1 and value < usual[0]:
            return True
    return False


def _extent(location: bytes) -> Extent | None:
    with suppress(OSError), open_quietly(location) as handle:
        size, start = os.fstat(handle).st_size, os.pread(handle, MOST_TEXT_BYTES, 0)
        return Extent(
            formats.is_whole(handle, size, names.suffix(location)) is not False,
            os.pread(handle, 1, max(size - 1, 0)) == b"\n",
            start.count(b"\n") if size <= MOST_TEXT_BYTES and b"\0" not in start else size,
        )
    return None


# -- the message for the user ------------------------------------------------------------------------------------------


def explain_faults(job: SnapshotJob, faults: Sequence[WrittenFile]) -> RestoredFaults:
    """Tells the user why an attempt that has succeeded does not complete its job."""
    repeated = [file for file in faults if file.sign is Sign.REPEATED]
    inexact = [file for file in faults if file.sign in rules.INEXACT]
    unfinished = [file for file in faults if file not in (*repeated, *inexact)]
    failed = [file for file in unfinished if _has_failed(job, file)]
    stopped = [file for file in unfinished if file not in failed]
    problems, code = [], None
    if inexact:
        problems.append(
            f"it continued with a copy of {_named(inexact)} that may be incomplete, or older than its other files "
            "(fetch its result and check it, or rerun the job)"
        )
    if repeated:
        problems.append(
            f"it started over and added to its restored {_named(repeated)}, so rows are there twice (make the program "
            "continue after the rows that it finds, or empty the file at its start)"
        )
    if stopped:
        problems.append(
            f"attempt {stopped[0].attempt} was interrupted while it was writing {_named(stopped)}, and no later "
            "attempt continued that (write under a temporary name, and rename the file when it is complete)"
        )
    if failed:
        failure = job.spec.failed_attempt(failed[0].attempt)
        cause = outcome.brief_cause({"failure": failure.error}) if failure else ""
        problems.append(
            f"attempt {failed[0].attempt} failed after it wrote {_named(failed)}, and no later attempt continued that, "
            f"so the failure stands{': ' * bool(cause)}{cause}"
        )
        code = int(found[1]) if (found := _EXIT_CODE.match(cause)) else None
    return RestoredFaults(problems, code)


def _has_failed(job: SnapshotJob, file: WrittenFile) -> bool:
    return file.sign is Sign.FAILED or job.spec.failed_attempt(file.attempt) is not None


def _named(files: Sequence[WrittenFile]) -> str:
    return first_of([user_path(file.path) for file in files])
