"""Finds the paths that a running service has saved, stores each as a tree, and deletes the old ones. Blocks.

The invariant: a stored path is a state that the path really had, with none of its files open for writing or visibly cut
off. The capture is that of snapshots (`p2p.snapshots.instant`). Only the moment is a guess (`save_times`). A
path is deleted only if it is still as it was published.
"""

from __future__ import annotations

import hashlib
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from coordination.jobs.values.output_paths import has_wildcard
from coordination.queue.commands import SavedPath
from coordination.queue.versions.making import SaveHistory
from p2p.features.versions.save_times import LEAST_REST_SECONDS, SCAN_SECONDS, Habits, Save
from p2p.job_folder.folder_scan import Stamp
from p2p.snapshots import names, published, timing
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.followed import InheritedFiles
from p2p.snapshots.instant import CaptureSubject, Instants, Pieces
from p2p.snapshots.listing.places import DECLARED, Listing, user_path
from p2p.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.snapshots.storing.into_store import Capture
from p2p.snapshots.writers import JobWriters
from p2p.transfer.durable import delete
from p2p.worker.outputs import output_times

MOST_AT_ONCE = 50
PAUSE_SHARE = 0.05


@dataclass
class _Match:
    """A path that matches an output."""

    pattern: str
    files: Listing  # as last seen, without folders
    save: Save | None = None  # its unpublished changes
    last: Save | None = None  # the save that was published last
    published: Listing | None = None  # the files of that save, if all of them were published
    first: bytes | None = None  # the file with which its first save began
    unreadable: bytes = b""  # a file that the last capture lacked; the path is tried again when it changes
    obstacle: str = ""  # what keeps it from being published, however long it rests


class ServiceSaves:
    """Of one attempt. The `activity` and the `capture` must cover only its declared outputs."""

    def __init__(
        self,
        activity: FileActivity,
        capture: Capture,
        writers: JobWriters,
        history: SaveHistory,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._activity, self._capture, self._clock = activity, capture, clock
        self._job = activity.places.job
        self._instants = Instants(activity, capture, writers, clock, PAUSE_SHARE)
        self._habits = defaultdict[str, Habits](Habits)
        self._matches: dict[bytes, _Match] = {}
        self._stored: dict[bytes, Listing] = {}  # the files of the saves that `store` has returned
        self._rewrites: dict[bytes, int] = {}  # by file, as `Growth` had counted them at the last scan
        self._scanned_at = float("-inf")  # before the present scan
        self._resumed_at = float("-inf")
        self._alive_at = float("inf")  # the last scan before the program was known to have stopped
        self._newest: dict[str, float] = {}  # by output, when the newest unpublished save began
        self._recall(history)

    def _recall(self, history: SaveHistory) -> None:
        """What is there already may have been given to the job, or have been published before a restart."""
        self._activity.look()
        spared = InheritedFiles.read(self._job).unclosed(self._activity.listing)
        known = {(path, mtime_us): is_published for path, mtime_us, is_published in history.saves}
        latest_us, has_withheld = dict(sorted(known)), not all(known.values())
        for path, pattern, files in published.matches(self._job, self._activity.listing):
            newest, is_spared = _newest_us(files), files.keys() <= spared.keys()
            if newest <= latest_us.get(_plain(path), -1):  # it is less if the program has deleted the newest file
                self._matches[path] = _Match(
                    pattern, files, published=files if known.get((_plain(path), newest)) else None
                )
            elif newest <= history.forgotten_us and not is_spared:
                self._matches[path] = _Match(pattern, files, published=None if has_withheld else files)
            elif given := {file: stamp for file, stamp in files.items() if file in spared}:
                self._matches[path] = _Match(pattern, given)

    # -- watching ------------------------------------------------------------------------------------------------------

    def scan(self) -> list[bytes]:
        """Returns the paths whose save is complete, the oldest first."""
        activity, earlier = self._activity, self._matches
        activity.look()
        activity.rhythm.taken()  # it would otherwise remember every path
        self._matches = {}
        for path, pattern, files in published.matches(self._job, activity.listing):
            match = self._matches[path] = earlier.get(path) or _Match(pattern, {})
            if files != match.files:
                self._note_changes(path, match, files)
        self._scanned_at = activity.looked
        self._rewrites = {file: count for file, count in self._rewrites.items() if file in activity.listing}
        if not (unpublished := self._unpublished()):
            return []
        self._newest = {match.pattern: save.began_at for _, match, save in unpublished}
        for match in (earlier[path] for path in earlier.keys() - self._matches.keys()):
            if match.save is not None and not match.obstacle and self._has_successor(match, match.save):
                self._habits[match.pattern].note_replacement(match.save, self._newest[match.pattern])
        activity.check_writers()
        activity.forget_unmapped()
        for path, match, save in unpublished:
            match.obstacle = self._obstacle(path, match, save)
        return [path for path, match, save in unpublished if not match.obstacle and self._has_rested(path, match, save)]

    def _unpublished(self) -> list[tuple[bytes, _Match, Save]]:
        found = [(path, match, match.save) for path, match in self._matches.items() if match.save is not None]
        return sorted(found, key=lambda item: (item[2].began_at, _newest_us(item[1].files)))

    def _has_successor(self, match: _Match, save: Save) -> bool:
        return save.began_at < self._newest.get(match.pattern, save.began_at)

    def _note_changes(self, path: bytes, match: _Match, files: Listing) -> None:
        """Deleting files makes no save, because programs delete their old checkpoints file by file."""
        earlier, match.files, match.unreadable = match.files, files, b""
        if not earlier.keys() <= files.keys():
            match.last = None
            if match.save is not None:
                match.save.files &= {file.removeprefix(path) for file in files}
        changed = [file for file, stamp in files.items() if not _is_same(stamp, earlier.get(file))]
        for at, file in sorted((self._changed_at(files[file]), file) for file in changed):
            is_rewritten = self._is_rewritten(file) and file in earlier
            self._note_change(match, file.removeprefix(path), at, is_rewritten=is_rewritten)

    def _note_change(self, match: _Match, file: bytes, at: float, *, is_rewritten: bool) -> None:
        """The next save begins when a file of this one is rewritten. The `first` file counts too, because a scan that
        has missed it would otherwise put the boundary into the middle of all later saves."""
        habits, save = self._habits[match.pattern], match.save or match.last
        began_at = match.save.began_at if match.save is not None else at
        if match.first is None:
            match.first = file
        if save is None or (is_rewritten and file not in save.open and (file in save.files or file == match.first)):
            if save is not None and file in save.files:
                habits.note_replacement(save, at)
            habits.note_start()
            save = Save(began_at, at)
        else:  # also if it was published too early
            habits.note_step(save, at, self._scanned_at)
        save.began_at, save.busy_at = began_at, max(save.busy_at, at)
        save.files.add(file)
        match.save = save

    def _is_rewritten(self, file: bytes) -> bool:
        """Whether a file that has changed has got new content, and has not only grown."""
        earlier, self._rewrites[file] = self._rewrites.get(file), self._activity.growth.pace(file).rewrites
        return earlier != self._rewrites[file]

    def _changed_at(self, stamp: Stamp) -> float:
        """A rename changes only the ctime, and a program may set the mtime to anything."""
        latest = stamp._replace(mtime_ns=max(stamp.mtime_ns, stamp.ctime_ns))
        return min(max(self._activity.written_at(latest), self._resumed_at), self._clock())

    def _obstacle(self, path: bytes, match: _Match, save: Save) -> str:
        activity = self._activity
        opened = [file for file in match.files if file in activity.open]
        if opened or save.open:  # closing a file changes no timestamp
            save.busy_at = activity.looked
        save.open = {file.removeprefix(path) for file in opened}
        if opened:
            return f"{user_path(opened[0])} is open for writing"
        if match.unreadable:
            return f"{user_path(match.unreadable)} is unreadable, or is a link that leads out of its output"
        if published.is_draft(path, match.pattern):
            return f"{user_path(path)} has a temporary name"
        if cut := [file for file in match.files if activity.growth.is_whole(file) is False]:
            return f"{user_path(cut[0])} is cut off"
        if not any(stamp.size for stamp in match.files.values() if stamp.is_file):
            return f"{user_path(path)} is empty"
        return ""

    def _has_rested(self, path: bytes, match: _Match, save: Save) -> bool:
        stamp, rest = self._activity.listing[path], self._activity.looked - save.busy_at
        if stamp.is_file and (_was_renamed(stamp) or self._activity.growth.is_whole(path)):
            return True
        if any(map(names.is_temporary, match.files.keys() - {path})) and rest < timing.LONGEST_QUIET_SECONDS:
            return False
        if self._only_grows(match, save) and rest >= LEAST_REST_SECONDS:
            return True
        habits, has_successor = self._habits[match.pattern], self._has_successor(match, save) or _was_renamed(stamp)
        return rest >= habits.rest_needed(save, is_folder=stamp.is_directory, has_successor=has_successor)

    def _only_grows(self, match: _Match, save: Save) -> bool:
        """Whether the program seems to collect its results in one path, so that no save of it ever ends."""
        is_overdue = self._clock() - save.began_at >= timing.DEADLINE_SECONDS
        return is_overdue and not has_wildcard(match.pattern) and not any(map(names.is_weights, match.files))

    def after_exit(self) -> list[bytes]:
        """As `scan`, for a program that has exited successfully, and so has completed its saves."""
        self.scan()
        return [path for path, match, _ in self._unpublished() if not match.obstacle]

    def after_interruption(self) -> list[bytes]:
        """As `scan`, for a program that was stopped or has failed. That closes its files, even within a save."""
        self._alive_at = min(self._alive_at, self._scanned_at)
        self.scan()
        unpublished = self._unpublished()
        return [path for path, match, save in unpublished if not match.obstacle and self._had_ended(path, match, save)]

    def _had_ended(self, path: bytes, match: _Match, save: Save) -> bool:
        habits, stamp = self._habits[match.pattern], self._activity.listing[path]
        if habits.lacking(save):
            return False
        if _was_renamed(stamp) or (stamp.is_file and self._activity.growth.is_whole(path)):
            return True
        rest = self._alive_at - save.busy_at
        return self._has_successor(match, save) and rest >= max(SCAN_SECONDS, 2 * habits.inner_pause)

    def note_resumed(self) -> None:
        """The time for which the program was paused is no rest, and no pause within a save."""
        self._resumed_at = self._clock()
        for _, _, save in self._unpublished():
            save.busy_at = self._resumed_at

    def problem(self) -> str:
        """Why a path has been waiting for long, or ""."""
        limit = self._clock() - timing.DEADLINE_SECONDS
        late = ((path, match) for path, match, save in self._unpublished() if save.began_at <= limit)
        return next((match.obstacle or f"the save of {user_path(path)} seems unfinished" for path, match in late), "")

    # -- storing -------------------------------------------------------------------------------------------------------

    def store(self, paths: Iterable[bytes]) -> list[SavedPath]:
        """Stores paths of the last scan. Raises ChangedSinceListing, Postponed, BadTree, BadPart and OSError."""
        chosen = {path: self._matches[path].files for path in list(paths)[:MOST_AT_ONCE]}
        listed = self._activity.listing

        def is_chosen(file: bytes) -> bool:
            return any(file == path or file.startswith(path + b"/") for path in chosen)

        def choose() -> Listing:
            listing = {file: stamp for file, stamp in self._activity.listing.items() if is_chosen(file)}
            if changed := [file for file, stamp in listing.items() if stamp != listed.get(file)]:
                raise ChangedSinceListing(f"{user_path(changed[0])} keeps changing", changed)
            return listing

        subject = CaptureSubject(choose, lambda file, now: False, lambda file, now: not is_chosen(file), Pieces())
        self._capture.known = {}  # so that no tree relies on a file that is lent to another
        with self._instants.captured(subject) as files:
            if files.lent:
                raise OSError(f"there is no room for a copy of {user_path(min(files.lent))}")
            saved = list(self._keep(files, chosen))
        self._stored = chosen
        return saved

    def _keep(self, files: SnapshotContents, chosen: dict[bytes, Listing]) -> Iterator[SavedPath]:
        for path, its_files in chosen.items():
            result = files.only(path)
            lost = [file for file in its_files if file in files.skipped and not its_files[file].is_link]
            lost += [link for link in result.dead_links if not names.is_plain_log(link)]
            if lost or not its_files.keys() <= files.listing.keys():
                self._matches[path].unreadable = min(lost, default=b"")
                continue
            self._capture.keep(files, [tree := result.tree])
            content = hashlib.blake2b(b"".join(sorted(entry.content for entry in tree.entries)), digest_size=12)
            times = output_times.text_of(tree, result.times, self._capture.store)
            yield SavedPath(
                _plain(path), tree.root, tree.size, tree.files, times, _newest_us(its_files), content.hexdigest()
            )

    def note_settled(self, saved: SavedPath, *, is_published: bool) -> None:
        """Call it before the next scan."""
        match = self._matches[path := DECLARED + b"/" + saved.path]
        match.last, match.save, match.published = match.save, None, self._stored[path] if is_published else None
        if match.last is not None:
            self._habits[match.pattern].parts = match.last.parts

    # -- deleting ------------------------------------------------------------------------------------------------------

    def delete_old(self, keep: int) -> None:
        """Leaves the newest `keep` published paths of each output with a wildcard."""
        by_pattern = defaultdict[str, list[bytes]](list)
        for path, match in self._matches.items():
            if match.published is not None and match.save is None and has_wildcard(match.pattern):
                by_pattern[match.pattern].append(path)
        old = {
            path
            for paths in by_pattern.values()
            for path in sorted(paths, key=lambda path: _newest_us(self._matches[path].files))[
                : max(len(paths) - keep, 0)
            ]
        }
        if not old:
            return
        for path, _, files in published.matches(self._job, self._activity.list_files()):
            as_published = self._matches[path].published if path in old else None
            if as_published and all(_is_same(stamp, as_published.get(file)) for file, stamp in files.items()):
                self._job.act(delete, Path(os.fsdecode(self._activity.places.locate(path))))
                del self._matches[path]

    def close(self) -> None:
        """Deletes the copies of a failed try."""
        self._instants.start_over()


def _plain(path: bytes) -> bytes:
    return path.removeprefix(DECLARED + b"/")


def _was_renamed(stamp: Stamp) -> bool:
    """Misses a rename within a few milliseconds of the last write."""
    return stamp.ctime_ns > stamp.mtime_ns


def _newest_us(files: Listing) -> int:
    return max((stamp.mtime_ns for stamp in files.values()), default=0) // 1_000


def _is_same(stamp: Stamp, earlier: Stamp | None) -> bool:
    return earlier is not None and (stamp.inode, stamp.last_write) == (earlier.inode, earlier.last_write)
