"""Applies a job's changes to the project by comparing three versions: the upload, the job's, and the one here. Blocks.

| The version here is | The job has written the path | The job has deleted it |
|---|---|---|
| as uploaded, or missing | It is replaced. | It is deleted, if the outputs are complete. |
| as another run left it | It moves to the folder of that run, and is replaced. | It stays. |
| the user's own | It stays, and the job's version goes to the job's folder. | It stays. |

A version that cannot be moved is treated like the user's own.

A database counts as one version together with its `SIDE_FILES`. Everything is downloaded before anything is decided,
and a merge that was interrupted can be repeated.
"""

from __future__ import annotations

import os
import posixpath
import shutil
import stat
import time
import unicodedata
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from coordination.http.link import Address
from p2p.cli.run.job_changes import JobChanges, Written, is_same
from p2p.cli.run.ledger import Brought, Ledger
from p2p.cli.run.local_project import LocalProject, move, set_status
from p2p.cli.run.moved_versions import MovedVersions
from p2p.cli.run.run_folders import RunFolders
from p2p.transfer.content import CHUNK_BYTES, digests_of
from p2p.transfer.download import Unavailable, fetch_tree
from p2p.transfer.fetching.landing import STAGING
from p2p.transfer.fetching.staging import Begin, Chunks, Staging, locked
from p2p.transfer.sending.choose import folders_above
from p2p.transfer.tree import Entry

MOST_UNSEEN = 1_000  # of one folder, which may have a dataset
SIDE_FILES = ("-wal", "-shm", "-journal")  # SQLite applies them to whichever database is beside them

Shortcut = tuple[str, Address]  # the root of a tree that may have some of the job's files, and where to get it


class Run(NamedTuple):
    """`folder` is that of the run in ``p2p-runs``, which is in `start`. With `is_apart`, all its files go there.
    `result` identifies the attempt, whose deletions are applied only once, because the user may have undone them."""

    result: str
    number: str
    command: str
    submitted_ns: int
    start: str
    folder: str
    is_apart: bool


@dataclass
class Merged:
    """What has happened to each path. The values of `moved` and `kept` are where the other version is."""

    arrived: list[str] = field(default_factory=list)
    replaced: list[str] = field(default_factory=list)  # those of `arrived` that were the user's own files
    touched: list[str] = field(default_factory=list)  # only their permissions or times have changed
    deleted: list[str] = field(default_factory=list)
    not_deleted: list[str] = field(default_factory=list)
    unseen: list[str] = field(default_factory=list)  # the user's files in folders that the job has created
    failed: dict[str, str] = field(default_factory=dict)  # with the cause
    not_moved: dict[str, str] = field(default_factory=dict)  # likewise: versions of other runs
    moved: dict[str, str] = field(default_factory=dict)  # versions of other runs
    kept: dict[str, str] = field(default_factory=dict)  # versions of the user, and those that could not be moved


class Merge:
    """Call `download`, then `apply`, within `Ledger.updated`."""

    def __init__(self, changes: JobChanges, ledger: Ledger, run: Run) -> None:
        self._changes, self._ledger, self._run = changes, ledger, run
        self._local, self._top = LocalProject(ledger.top), ledger.top
        self._folders, self._written = RunFolders(ledger.top, changes.start, run.start), dict(changes.written)
        if run.is_apart:
            self._written = {path: new for path, new in changes.written.items() if self._has_new_content(path)}
        # Where case is ignored, the new name of a renamed file seems to be here until the old one is deleted.
        gone = set(map(_folded, changes.deleted))
        self._wanted = {path for path in self._written if _folded(path) in gone or not self._is_here(path)}
        for database in () if run.is_apart else set(map(_database_of, self._wanted)) - self._wanted:
            self._want_if_changed_here(database)
        self._wanted |= {path for path in self._written if not run.is_apart and _database_of(path) in self._wanted}
        self._locked: dict[str, int] = {}  # read-only folders, with their permissions
        self._in_use: set[str] = set()  # databases whose log the job has not seen
        self._others = MovedVersions(ledger, self._local)
        self._merged = Merged(moved=self._others.moved)

    def _want_if_changed_here(self, database: str | None) -> None:
        """The job has written only a database's log, which fits no other version of that database."""
        old = self._changes.uploaded.get(database or "")
        if database and old and old.is_file and (not self._local.has(database, old) or self._has_unseen_log(database)):
            self._written.setdefault(database, Written(old, self._changes.uploaded_tree, None))
            self._wanted.add(database)

    def _has_new_content(self, path: str) -> bool:
        return not is_same(self._written[path].entry, self._changes.uploaded.get(path))

    def _is_here(self, path: str) -> bool:
        place = self._folders.place(path, self._run.folder) if self._run.is_apart else path
        return not self._has_new_content(path) or self._local.has(place, self._written[path].entry)

    def download(self, address: Address, begin: Begin, shortcuts: Iterable[Shortcut] = ()) -> None:
        """First takes what it can from the `shortcuts`. Raises Unavailable and OSError, and may then be repeated."""
        wanted = [self._written[path] for path in self._wanted]
        if wanted:
            with locked(self._top):
                self._staging, chunks = Staging(self._top / STAGING, (new.entry for new in wanted)), self._chunks()
                for root, source in shortcuts:
                    with suppress(Unavailable):
                        self._staging.download(fetch_tree(root, [source]), source, chunks, begin)
                for tree in {new.tree.root: new.tree for new in wanted}.values():
                    self._staging.download(tree, address, chunks, begin)

    def _chunks(self) -> Chunks:
        """Those of the files that the job has renamed or extended need no download."""
        old = ((path, self._changes.uploaded.get(path)) for path in (*self._changes.deleted, *self._wanted))
        return {
            digest: (self._top / path, number * CHUNK_BYTES)
            for path, entry in old
            if entry is not None and entry.is_file and self._local.has(path, entry)
            for number, digest in enumerate(digests_of(entry.content))
        }

    def apply(self) -> Merged:
        """Raises OSError."""
        if self._run.is_apart:
            self._each(self._write_apart, sorted(self._wanted))
        else:
            self._apply_in_place()
        if not self._merged.failed:
            if self._changes.is_complete and self._changes.deleted and not self._run.is_apart:
                self._ledger.results.append(self._run.result)
            shutil.rmtree(self._top / STAGING, ignore_errors=True)
        return self._merged

    def _each(
        self, apply: Callable[[str], object], paths: Iterable[str], failures: dict[str, str] | None = None
    ) -> None:
        """One path that cannot be written must not keep the others from coming back."""
        for path in paths:
            try:
                apply(path)
            except OSError as error:
                (self._merged.failed if failures is None else failures)[path] = error.strerror or str(error)

    def _apply_in_place(self) -> None:
        changes = self._changes
        folders = folders_above([*self._written, *changes.deleted]) | {*filter(self._local.is_folder, changes.times)}
        before = {path: self._local.status(path) for path in folders}
        self._in_use = set(filter(self._has_unseen_log, self._wanted))
        try:
            self._unlock(before)
            self._each(self._delete, () if self._run.result in self._ledger.results else changes.deleted)
            self._each(self._bring, sorted(self._written))
            self._each(self._others.copy_twin, self._others.needed_twins(), self._merged.not_moved)
        finally:
            for path, mode in sorted(self._locked.items(), reverse=True):
                if self._local.is_folder(path):
                    set_status(self._top / path, mode, None)
        for path in sorted(changes.times.keys() - self._written.keys() - folders):
            if changes.has_modes and self._local.has(path, changes.uploaded.get(path)):
                self._touch(path, None, changes.times[path])
        created = set(filter(self._local.is_folder, changes.folders - changes.uploaded_folders))
        self._find_unseen({path for path in created if before[path] is not None})
        for path in created:  # it may become empty later
            if before[path] is None:
                self._ledger.note(path, self._brought(path, is_apart=False))
        for path in folders if changes.is_described else ():
            self._set_folder_time(path, before[path])
        for path in sorted(filter(self._local.is_folder, changes.folder_modes), reverse=True):
            set_status(self._top / path, changes.folder_modes[path], None)
            self._merged.touched += [path] if path in changes.uploaded_folders else []

    def _unlock(self, folders: Mapping[str, os.stat_result | None]) -> None:
        """A program can write a file in a read-only folder, but replacing that file here needs a writable one."""
        for path, status in folders.items():
            if status is not None and stat.S_ISDIR(status.st_mode) and not os.access(self._top / path, os.W_OK):
                self._locked[path] = status.st_mode
                set_status(self._top / path, status.st_mode | stat.S_IWUSR, None)

    def _is_locked(self, path: str) -> bool:
        """Whether a shell could not have created or deleted this path. On the node, every folder starts writable."""
        if not self._locked:
            return False
        folder = _deepest(filter(self._local.is_folder, folders_above([path])))
        return folder in self._locked and folder not in self._changes.folder_modes

    def _find_unseen(self, folders: set[str]) -> None:
        """Ignored results of a local trial are easily taken for the job's."""
        known = self._written.keys() | self._ledger.files.keys()
        entered = self._changes.folders | folders_above(self._ledger.files)
        for folder in sorted(path for path in folders if posixpath.dirname(path) not in folders):
            self._merged.unseen += islice(self._local.others_in(folder, known, entered), MOST_UNSEEN)

    # -- deletions -----------------------------------------------------------------------------------------------------

    def _delete(self, path: str) -> None:
        if self._local.status(path) is None:
            return
        if self._changes.is_complete and path in self._changes.uploaded_folders and self._local.is_folder(path):
            with suppress(OSError):  # it has something that the job was not given
                if not self._is_locked(path):
                    (self._top / path).rmdir()
        elif self._may_delete(path):
            (self._top / path).unlink()
        if self._local.status(path) is None:
            self._ledger.note_removal(path)
            self._merged.deleted.append(path)
        else:
            self._merged.not_deleted.append(path)

    def _may_delete(self, path: str) -> bool:
        if (database := _database_of(path)) and self._local.status(database) and not self._is_as_uploaded(database):
            return False
        is_certain = self._changes.is_complete or database in self._wanted  # a stale log would corrupt the new version
        return is_certain and self._is_as_uploaded(path) and not self._is_locked(path)

    def _is_as_uploaded(self, path: str) -> bool:
        is_equal = path not in self._in_use and self._local.has(path, self._changes.uploaded.get(path))
        return is_equal and not self._ledger.is_protected(path)

    def _has_unseen_log(self, path: str) -> bool:
        """Whether a database has changes beside it that the job was not given, and that no run has made."""
        logs = (log for log in (f"{path}-wal", f"{path}-journal") if os.path.lexists(f"{self._top}/{log}"))
        return any(
            (status := self._local.status(log)) is not None
            and status.st_size > 0
            and not self._local.has(log, self._changes.uploaded.get(log))
            and (self._ledger.owner(log) is None or self._ledger.owner(path) is None or path in self._changes.uploaded)
            for log in logs
        )

    # -- new contents --------------------------------------------------------------------------------------------------

    def _bring(self, path: str) -> None:
        new, old = self._written[path], self._changes.uploaded.get(path)
        if path in self._in_use or (_database_of(path) in self._merged.kept and path in self._wanted):
            self._merged.kept[path] = self._write_apart(path)
        elif self._local.has(path, new.entry):
            self._adopt(path)
        elif path not in self._wanted and self._has_new_content(path):
            self._merged.failed[path] = "it changed here during the download"
        elif path not in self._wanted:  # it has changed here, and the job has changed only its permissions
            if old is not None and (here := self._local.status(path)) is not None and here.st_mode == old.mode:
                self._touch(path, new.entry.mode, None)
        elif self._is_as_uploaded(path) and old is not None and old.is_file and new.entry.is_file:
            status = (self._top / path).lstat()
            mode = status.st_mode if old.mode == new.entry.mode else new.entry.mode if self._changes.has_modes else None
            self._write(path, path, mode, status.st_mtime_ns if self._changes.is_described else None)
        elif not self._is_locked(path) and self._make_room(path):
            self._write(path, path, self._mode_of(new.entry), None)
        else:
            self._merged.kept[path] = self._write_apart(path)

    def _adopt(self, path: str) -> None:
        """The job's content is here already."""
        new, old = self._written[path], self._changes.uploaded.get(path)
        has_new_mode = self._changes.has_modes and old is not None and old.mode != new.entry.mode
        if not self._has_new_content(path):
            self._touch(path, new.entry.mode, new.mtime_ns)
            return
        if old is None and new.entry.is_file and (owner := self._ledger.owner(path)) and owner.job != self._run.number:
            self._others.twins[path] = owner
        set_status(self._top / path, new.entry.mode if has_new_mode else self._mode_of(new.entry), new.mtime_ns)
        self._note_arrival(path, path)

    def _make_room(self, path: str) -> bool:
        """Removes what is in the way, unless any of it is the user's own."""
        is_folder = self._local.is_folder(path)
        if above := self._local.obstacle_above(path):
            obstacles = [above]
        else:
            obstacles = [*self._local.files_in(path)] if is_folder else [path] if self._local.status(path) else []
        seen = {name for name in obstacles if self._is_as_uploaded(name) and (name == path or self._may_delete(name))}
        owners = {name: self._ledger.owner(name) for name in obstacles if name not in seen}
        if None in owners.values():
            return False
        try:
            for name in sorted(owners):
                parts = {part: owner for end in ("", *SIDE_FILES) if (owner := self._ledger.owner(part := name + end))}
                if parts:  # none are left of a side file that has moved with its database
                    self._others.move(parts)
        except OSError as error:
            self._merged.not_moved[path] = error.strerror or str(error)
            return False
        for name in sorted(seen):
            (self._top / name).unlink()
            if name != path:
                self._ledger.note_removal(name)
                self._merged.deleted.append(name)
        if is_folder:
            for folder, _, _ in os.walk(self._top / path, topdown=False):
                Path(folder).rmdir()
        return True

    def _write_apart(self, path: str) -> str:
        """Returns where the job's version is."""
        entry = self._written[path].entry
        for place in self._folders.places(path, self._run.folder):
            if self._local.has(place, entry):
                return place
            if self._folders.is_free(place) or self._is_of_earlier_attempt(place):
                break
        self._write(path, place, self._mode_of(entry), None)
        return place

    def _is_of_earlier_attempt(self, place: str) -> bool:
        owner = self._ledger.owner(place)
        is_own = owner is not None and (owner.job, owner.command) == (self._run.number, self._run.command)
        return is_own and not self._local.is_folder(place)

    def _write(self, path: str, place: str, mode: int | None, mtime_ns: int | None) -> None:
        """Puts the job's version of `path` at `place`. `mtime_ns` applies if the job has reported no new time."""
        new, target = self._written[path], self._top / place
        time_ns = mtime_ns if new.mtime_ns is None else new.mtime_ns
        if stat.S_ISDIR(new.entry.mode):
            target.mkdir(parents=True, exist_ok=True)
            set_status(target, mode, time_ns)
        else:
            set_status(draft := self._staging.take(new.entry), mode, time_ns)
            move(draft, target)
        self._note_arrival(path, place)

    def _mode_of(self, entry: Entry) -> int | None:
        """The permissions of a new file, or None if the job has left them to the umask, which differs here."""
        usual = {mode & ~umask for umask in self._changes.umasks for mode in (0o666, 0o777)}
        return entry.mode if self._changes.has_modes and entry.mode & 0o777 not in usual else None

    # -- permissions, times and records --------------------------------------------------------------------------------

    def _touch(self, path: str, mode: int | None, mtime_ns: int | None) -> None:
        owner, status = self._ledger.owner(path), (self._top / path).lstat()
        set_status(self._top / path, mode, None if mtime_ns is None else self._later(status, mtime_ns))
        if owner is not None:
            self._ledger.note(path, owner)
        self._merged.touched.append(path)

    def _later(self, status: os.stat_result | None, mtime_ns: int) -> int:
        """The job's time, unless the user has changed the path since the job was submitted, and later than it did."""
        if status is not None and max(mtime_ns, self._run.submitted_ns) < status.st_mtime_ns <= time.time_ns():
            return status.st_mtime_ns
        return mtime_ns

    def _set_folder_time(self, path: str, before: os.stat_result | None) -> None:
        """Replacing a file by a rename changes the time of its folder, which the job's own write may not have."""
        time_ns = self._changes.times.get(path, before and before.st_mtime_ns)
        if time_ns is not None and self._local.is_folder(path):
            set_status(self._top / path, None, self._later(before, time_ns))

    def _note_arrival(self, path: str, place: str) -> None:
        run, known = self._run, self._ledger.files.get(place) or self._ledger.former.get(place)
        brought = self._brought(place, is_apart=place != path)
        if place == path or run.is_apart:
            self._merged.arrived.append(path)
        if place not in self._changes.uploaded:
            self._ledger.note(place, brought)
        elif known is not None:
            self._ledger.note(place, known._replace(job=run.number))
        else:
            self._merged.replaced.append(path)
            self._ledger.changed[place] = brought
            self._ledger.note(place, brought)

    def _brought(self, path: str, *, is_apart: bool) -> Brought:
        folder = _deepest(folders_above([path]) & self._changes.uploaded_folders)
        return Brought(0, 0, self._run.number, self._run.command, folder, is_apart)


def _database_of(path: str) -> str | None:
    return next((path.removesuffix(end) for end in SIDE_FILES if path.endswith(end) and path != end), None)


def _folded(path: str) -> str:
    return unicodedata.normalize("NFD", path.casefold())


def _deepest(folders: Iterable[str]) -> str:
    return max(folders, key=len, default="")
