"""Decides what a merge does with each path.

No step discards a version: it either moves the local one aside, or puts the job's into the job's own folder. These
rules protect the user's files, so they are a pure function that does no I/O and reads no clock. `plan` gets the
`job_changes` and what `observe` has seen, and returns the steps that `three_way` carries out.

| The version here is | The job has written the path | The job has deleted it |
|---|---|---|
| as uploaded | It moves aside, and is replaced. | It moves aside, if the outputs are complete. |
| another run's, or left out by ``.p2pignore`` | It moves aside, and is replaced. | It stays. |
| edited, or any other that was not uploaded | It stays, and the job's version goes to the job's folder. | It stays. |

A database and its side files count as one version. If the job has started afresh, the files that were withheld from it
move aside too. Files that the user has edited during the job become newer than its results, as if it had run before.

Deletions are planned first, because they may free a path that the job has written. Writes follow, and times come last,
because every other step changes the time of a folder. In a step, a mode or a time of None is left as it is.
"""

from __future__ import annotations

import stat
import unicodedata
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import NamedTuple

from p2p.merge.databases import holds_data, main_file, members
from p2p.merge.job_changes import ProjectChanges, WrittenEntry, is_same
from p2p.merge.ledger import Brought
from p2p.merge.observe import ChangeStamp, Observation, PathOrigin, PathState
from p2p.transfer.sending.choose import folders_above
from p2p.transfer.sending.not_sent import is_of_a_tool


def plan(
    changes: ProjectChanges, seen: Observation, run: RunToMerge, databases: Collection[str], *, is_repeated: bool
) -> MergePlan:
    """`is_repeated` means that an earlier merge has applied the job's deletions."""
    return _Planner(changes, seen, run, databases, is_repeated=is_repeated).plan()


# -- the plan, as data -------------------------------------------------------------------------------------------------


class RunToMerge(NamedTuple):
    """`folder` is that of the run in ``p2p-runs``, which is in `start`. With `is_apart`, all its files go there.
    `result` identifies the attempt, whose deletions are applied only once, because the user may have undone them."""

    result: str
    number: str
    command: str
    submitted_ns: int  # by the leader's clock
    start: str
    folder: str
    is_apart: bool
    started_ns: int | None = None  # the same moment by this machine's clock, if it was recorded for this project
    is_afresh: bool = False  # it was submitted with ``--no-continue``
    has_components: bool = False
    is_unasked: bool = False  # see `ledger.started_unasked`; all that its upload left out counts as the user's choice


class NewFile(NamedTuple):
    """The job's version of a file, link or empty folder."""

    path: str
    source: WrittenEntry
    mode: int | None
    mtime_ns: int | None


class OldFiles(NamedTuple):
    """A file, or a database with its side files, that moves aside. `owner` is set for `PathOrigin.OTHER_RUN`."""

    paths: list[str]
    origin: PathOrigin
    owner: Brought | None = None


class Replace(NamedTuple):
    """Replaces the `old` files entirely or not at all. Without `new` files, it is a deletion."""

    old: list[OldFiles]
    new: list[NewFile]


class WriteApart(NamedTuple):
    """Writes the files to the run's own folder, and leaves those of the project as they are."""

    new: list[NewFile]


class RemoveFolder(NamedTuple):
    """Removes a folder if it is empty."""

    path: str


class Adopt(NamedTuple):
    """Records a file as the job's, because the job's new content is here already."""

    path: str
    mode: int | None
    mtime_ns: int | None


class Touch(NamedTuple):
    """Sets only the permissions or the modification time."""

    path: str
    mode: int | None
    mtime_ns: int | None


class CopyToRun(NamedTuple):
    """Copies a file to the moved files of its `owner`. A checkpoint that has moved also needs the files that every run
    writes alike, such as its configuration."""

    path: str
    owner: Brought


Step = Replace | WriteApart | RemoveFolder | Adopt | Touch | CopyToRun


@dataclass
class MergePlan:
    steps: list[Step] = field(default_factory=list)
    folders: list[Touch] = field(default_factory=list)  # after the steps, which change their times
    not_deleted: list[str] = field(default_factory=list)
    not_given: set[str] = field(default_factory=set)  # the user's files that the job lacked, and that stay in its way
    outdating: list[Touch] = field(default_factory=list)  # of the edits that must be newer than the job's files

    def downloads(self) -> dict[str, WrittenEntry]:
        writing = (step for step in self.steps if isinstance(step, Replace | WriteApart))
        return {new.path: new.source for step in writing for new in step.new}


# -- the rules ---------------------------------------------------------------------------------------------------------


def has_new_content(changes: ProjectChanges, path: str) -> bool:
    return path in changes.written and not is_same(changes.written[path].entry, changes.uploaded.get(path))


def as_created(changes: ProjectChanges, path: str, source: WrittenEntry) -> NewFile:
    """The job's version as a new file. It has no mode if the job has left that to the umask, which differs here."""
    usual = {mode & ~umask for umask in changes.umasks for mode in (0o666, 0o777)}
    is_chosen = changes.has_modes and source.entry.mode & 0o777 not in usual
    return NewFile(path, source, source.entry.mode if is_chosen else None, source.mtime_ns)


class _Planner:
    def __init__(
        self,
        changes: ProjectChanges,
        seen: Observation,
        run: RunToMerge,
        databases: Collection[str],
        *,
        is_repeated: bool,
    ) -> None:
        self._changes = changes
        self._seen = seen
        self._run = run
        self._databases = databases
        self._deleted = set(changes.deleted)
        self._to_delete = set() if is_repeated else self._deleted
        self._plan = MergePlan()
        self._here = dict(seen.here)  # without what the steps so far have removed
        self._removed: set[tuple[str, ChangeStamp]] = set()  # by folded path

    def plan(self) -> MergePlan:
        changes = self._changes
        groups = sorted(filter(self._must_stay_together, self._databases))
        grouped = {path for database in groups for path in members(database)}
        for database in groups:
            if not self._is_rewritten(database):
                self._keep_or_delete_database(database)
        for path in sorted(self._to_delete - grouped, reverse=True):
            self._delete(path)
        self._clear_withheld()
        self._forget_other_spellings()
        for database in filter(self._is_rewritten, groups):
            self._write_database(database)
        for path in sorted(changes.written.keys() - grouped):
            self._write(path)
        self._complete_moved_runs()
        self._set_times()
        for rank, path in enumerate(self._seen.edited_meanwhile):
            self._plan.outdating.append(Touch(path, None, self._seen.now_ns + 1_000 * rank))
        return self._plan

    # -- single paths --------------------------------------------------------------------------------------------------

    def _delete(self, path: str) -> None:
        here = self._here.get(path)
        if here is None:
            return
        if self._may_delete(path) and here.is_folder and path in self._changes.uploaded_folders:
            self._plan.steps.append(RemoveFolder(path))
            self._note_removal(path)
        elif self._may_delete(path) and here.origin is PathOrigin.UPLOADED:
            self._replace([OldFiles([path], PathOrigin.UPLOADED)], [])
        else:
            self._plan.not_deleted.append(path)

    def _clear_withheld(self) -> None:
        """Moves aside the earlier results that a job lacked because it started afresh. Otherwise the next run would
        find a mixture of two trainings. Written paths are handled later."""
        changes, seen = self._changes, self._seen
        for main in sorted({main_file(path) if main_file(path) in self._databases else path for path in seen.withheld}):
            paths = members(main) if main in self._databases else [main]
            present = self._files_here(paths)
            if present and not any(path in changes.written or path in changes.uploaded for path in paths):
                old = self._as_one(present)
                if old.origin is not PathOrigin.EDITED and not self._is_locked(main):
                    self._replace([old], [])
        for path in sorted((seen.withheld | seen.withheld_folders) - changes.written.keys() - changes.folders)[::-1]:
            if path in self._here and self._here[path].is_folder:
                self._plan.steps.append(RemoveFolder(path))

    def _write(self, path: str) -> None:
        source = self._changes.written[path]
        here = self._here.get(path)
        if not has_new_content(self._changes, path):
            self._change_mode(path)
        elif here is not None and here.is_as_written:
            old = self._changes.uploaded.get(path)
            has_new_mode = self._changes.has_modes and old is not None and old.mode != source.entry.mode
            mode = source.entry.mode if has_new_mode else as_created(self._changes, path, source).mode
            self._plan.steps.append(Adopt(path, mode, source.mtime_ns))
        else:
            self._write_over([path] if here is not None and not here.is_folder else [], {path: source})

    def _change_mode(self, path: str) -> None:
        source = self._changes.written[path]
        here = self._here.get(path)
        if here is not None and here.is_as_written:
            self._plan.steps.append(Touch(path, source.entry.mode, self._later(here, source.mtime_ns)))
        elif here is not None and here.stamp.mode == self._changes.uploaded[path].mode:
            self._plan.steps.append(Touch(path, source.entry.mode, None))

    def _write_over(self, present: list[str], sources: dict[str, WrittenEntry]) -> None:
        """`present` and `sources` are two versions of one file or database."""
        old = self._obstacles(sources)
        fits = all(map(self._may_clear, old)) and all(self._may_write(path, sources[path]) for path in sources)
        if present:
            old.append(self._as_one(present))
        if fits and all(files.origin is not PathOrigin.EDITED for files in old):
            self._replace(old, [self._new_file(path, source) for path, source in sources.items()])
        else:
            self._write_apart(sources)
            if self._changes.from_output_dir.isdisjoint(sources):
                in_the_way = self._with_data([path for files in old for path in files.paths])
                self._plan.not_given.update(filter(self._was_not_given, in_the_way))

    def _was_not_given(self, path: str) -> bool:
        """``run`` does not ask about the caches and records of tools, which are no part of the program's result."""
        is_own = self._here[path].origin is PathOrigin.EDITED and path not in self._changes.uploaded
        return is_own and not any(map(is_of_a_tool, path.split("/")))

    def _obstacles(self, paths: Collection[str]) -> list[OldFiles]:
        """The files above and below these paths."""
        groups: dict[str, list[str]] = {}
        for path in paths:
            for name in self._files_here(self._seen.in_the_way.get(path, ())):
                if (database := main_file(name)) in self._databases:
                    groups[database] = self._files_here(members(database))
                else:
                    groups[name] = [name]
        return [self._as_obstacle(self._as_one(group)) for group in groups.values()]

    def _as_obstacle(self, old: OldFiles) -> OldFiles:
        """An uploaded file that may not be deleted can still return to the run that wrote it."""
        owner = self._here[old.paths[0]].owner
        if old.origin is PathOrigin.UPLOADED and owner is not None and not self._may_clear(old):
            return OldFiles(old.paths, PathOrigin.OTHER_RUN, owner)
        return old

    def _may_clear(self, obstacle: OldFiles) -> bool:
        """An untouched obstacle stays. In a shell, the program would have failed on it, or followed the link."""
        if obstacle.origin is PathOrigin.UPLOADED:
            return all(map(self._may_delete, obstacle.paths))
        return obstacle.origin is PathOrigin.OTHER_RUN

    def _may_write(self, path: str, source: WrittenEntry) -> bool:
        here = self._here.get(path)
        if here is not None and stat.S_ISREG(here.stamp.mode) and source.entry.is_file:
            return True
        if here is not None and here.origin is PathOrigin.UNTOUCHED and stat.S_ISDIR(source.entry.mode):
            return False
        return not self._is_locked(path)

    def _may_delete(self, path: str) -> bool:
        return self._changes.is_complete and not self._is_locked(path)

    def _is_locked(self, path: str) -> bool:
        """Whether a shell could not have created or deleted this path. On the node, every folder starts writable."""
        if not self._seen.read_only:
            return False
        existing = folders_above([path]) & self._seen.here.keys()
        folder = max((above for above in existing if self._seen.here[above].is_folder), key=len, default="")
        return folder in self._seen.read_only and folder not in self._changes.folder_modes

    def _new_file(self, path: str, source: WrittenEntry) -> NewFile:
        """A file that is overwritten keeps its permissions, unless the job has set them."""
        changes = self._changes
        new = as_created(changes, path, source)
        here = self._here.get(path)
        if here is None or not (stat.S_ISREG(here.stamp.mode) and source.entry.is_file):
            return new
        if here.origin is PathOrigin.UNTOUCHED and new.mode is None and not source.entry.mode & stat.S_IXUSR:
            return new._replace(mode=here.stamp.mode)
        if here.origin is not PathOrigin.UPLOADED:
            return new
        if new.mtime_ns is None and changes.is_described:
            new = new._replace(mtime_ns=here.stamp.mtime_ns)
        if changes.uploaded[path].mode == source.entry.mode:
            return new._replace(mode=here.stamp.mode)
        return new._replace(mode=source.entry.mode if changes.has_modes else None)

    def _replace(self, old: list[OldFiles], new: list[NewFile]) -> None:
        self._plan.steps.append(Replace(old, new))
        for files in old:
            for path in files.paths:
                self._note_removal(path)

    def _write_apart(self, sources: dict[str, WrittenEntry]) -> None:
        self._plan.steps.append(WriteApart([as_created(self._changes, path, sources[path]) for path in sources]))

    def _note_removal(self, path: str) -> None:
        self._removed.add((_folded(path), self._here.pop(path).stamp))

    def _forget_other_spellings(self) -> None:
        """Where case is ignored, the new name of a renamed file seems to be here until the old one is deleted."""
        for path in self._here.keys() - self._changes.uploaded.keys():
            if (_folded(path), self._here[path].stamp) in self._removed:
                del self._here[path]

    def _files_here(self, paths: Collection[str]) -> list[str]:
        return [path for path in paths if path in self._here and not self._here[path].is_folder]

    # -- databases -----------------------------------------------------------------------------------------------------

    def _must_stay_together(self, database: str) -> bool:
        """False if handling each file alone can neither mix two versions nor separate a log from its database."""
        present = self._with_data(self._files_here(members(database)))
        left = [path for path, new in self._left_of(database).items() if holds_data(path, new.entry.size)]
        if present == left and all(map(self._is_as_left, present)):
            return False
        is_unchanged = database in left and not has_new_content(self._changes, database)
        is_only_extended = is_unchanged and all(has_new_content(self._changes, path) for path in left[1:])
        return not (
            is_only_extended and self._files_here(members(database)) == [database] and self._is_as_left(database)
        )

    def _is_rewritten(self, database: str) -> bool:
        """Whether the job has left this database with other data than it got."""
        left = self._left_of(database)
        if database not in left:
            return False
        for path in members(database):
            old = self._changes.uploaded.get(path)
            had_data = old is not None and holds_data(path, old.size)
            if has_new_content(self._changes, path) and (had_data or holds_data(path, left[path].entry.size)):
                return True
            if had_data and path in self._to_delete and self._changes.is_complete:
                return True
        return False

    def _write_database(self, database: str) -> None:
        self._write_over(self._files_here(members(database)), self._left_of(database))

    def _keep_or_delete_database(self, database: str) -> None:
        present = self._files_here(members(database))
        may_delete = database in self._to_delete and self._may_delete(database)
        is_deleted = may_delete and self._as_one(present).origin is PathOrigin.UPLOADED
        if is_deleted and present:
            self._replace([OldFiles(present, PathOrigin.UPLOADED)], [])
        else:
            self._plan.not_deleted += [path for path in present if path in self._to_delete]
        for path in sorted(self._changes.written.keys() & members(database)):
            if has_new_content(self._changes, path) and database in self._here:
                self._write_apart({path: self._changes.written[path]})
            else:
                self._write(path)

    def _left_of(self, database: str) -> dict[str, WrittenEntry]:
        """The job's version of a database, including the files that it has not changed."""
        changes = self._changes
        left = {}
        for path in members(database):
            if path in changes.written:
                left[path] = changes.written[path]
            elif path in changes.uploaded and path not in self._deleted and path not in changes.folders:
                left[path] = WrittenEntry(changes.uploaded[path], changes.uploaded_tree, changes.times.get(path))
        return left

    def _is_as_left(self, path: str) -> bool:
        here = self._here[path]
        return here.is_as_written if path in self._changes.written else here.origin is PathOrigin.UPLOADED

    def _with_data(self, paths: list[str]) -> list[str]:
        return [
            path
            for path in paths
            if main_file(path) not in self._databases or holds_data(path, self._here[path].stamp.size)
        ]

    def _as_one(self, paths: list[str]) -> OldFiles:
        """A database has the origin of the member that is hardest to replace."""
        versions = [self._here[path] for path in self._with_data(paths) or paths]
        origins = {version.origin for version in versions}
        # An interrupted merge may have left a member that is the job's, and is not yet recorded as such.
        if any(version.origin is PathOrigin.EDITED and not version.is_as_written for version in versions):
            return OldFiles(paths, PathOrigin.EDITED)
        if origins & {PathOrigin.UNTOUCHED, PathOrigin.EDITED}:
            return OldFiles(paths, PathOrigin.UNTOUCHED)
        if PathOrigin.OTHER_RUN in origins:
            owners = (version.owner for version in versions if version.owner is not None)
            return OldFiles(paths, PathOrigin.OTHER_RUN, max(owners, key=lambda owner: owner.mtime_ns))
        return OldFiles(paths, PathOrigin.UPLOADED)

    # -- after the contents --------------------------------------------------------------------------------------------

    def _complete_moved_runs(self) -> None:
        steps = self._plan.steps
        moved = [old for step in steps if isinstance(step, Replace) for old in step.old]
        jobs = {old.owner.job for old in moved if old.owner is not None} - {self._run.number}
        adopted = {step.path for step in steps if isinstance(step, Adopt)}
        for path in sorted(adopted - self._changes.uploaded.keys()):
            here = self._seen.here[path]
            if stat.S_ISREG(here.stamp.mode) and here.owner is not None and here.owner.job in jobs:
                steps.append(CopyToRun(path, here.owner))

    def _set_times(self) -> None:
        """Replacing a file by a rename changes the time of its folder, which the job's own write may not have."""
        changes = self._changes
        folders = folders_above([*changes.written, *changes.deleted]) | changes.folder_modes.keys()
        for path in sorted((changes.times.keys() & self._here.keys()) - folders):
            here = self._here[path]
            if here.is_folder:
                folders.add(path)
            elif changes.has_modes and here.origin is PathOrigin.UPLOADED and path not in changes.written:
                self._plan.steps.append(Touch(path, None, self._later(here, changes.times[path])))
        for path in sorted(folders, reverse=True):
            before = self._seen.here.get(path)
            time_ns = changes.times.get(path, None if before is None else before.stamp.mtime_ns)
            time_ns = self._later(before, time_ns) if changes.is_described else None
            self._plan.folders.append(Touch(path, changes.folder_modes.get(path), time_ns))

    def _later(self, here: PathState | None, mtime_ns: int | None) -> int | None:
        """The job's time, unless the user has changed the path since the job was submitted, and later than it did."""
        if here is None or mtime_ns is None:
            return mtime_ns
        submitted_ns = self._run.started_ns or self._run.submitted_ns
        is_later = max(mtime_ns, submitted_ns) < here.stamp.mtime_ns <= self._seen.now_ns
        return here.stamp.mtime_ns if is_later else mtime_ns


def _folded(path: str) -> str:
    return unicodedata.normalize("NFD", path.casefold())
