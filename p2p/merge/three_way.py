"""Applies a job's changes to the project by comparing three versions: the upload, the job's, and the one here. Blocks.

No content that exists only on this machine is lost. The user keeps working while the job runs, and other runs bring
back files of their own, so the project may have the only copy of any file. A file that is replaced or deleted therefore
moves aside first, and a file that the user has edited stays where it is.

A merge has four stages:

1. `Merge` reads the project (`observe`), and makes a first `plan` to learn which of the `job_changes` it needs.
2. `Merge.download` puts those files into a staging folder. No file of the user changes before all of them are there.
3. `Merge.apply` observes and plans again, because the download may have taken hours.
4. `_Applier` carries out each step, and records it in the `ledger`. Displaced files go to `other_versions`.

Before a step, the applier checks that its files are still as they were observed. A file that has changed stays, like
any other edit. So does one that cannot be moved aside, unless the cluster has it in the job's upload. One step that
fails does not stop the others, and a merge that was interrupted can be repeated.
"""

from __future__ import annotations

import os
import posixpath
import shlex
import shutil
import stat
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from coordination.http.link import Address
from p2p.merge import afresh, databases
from p2p.merge.job_changes import ProjectChanges, WrittenEntry
from p2p.merge.ledger import Brought, ProjectLedger
from p2p.merge.local_project import LocalProject, move, set_status
from p2p.merge.observe import ChangeStamp, Observation, PathOrigin, ProjectObserver
from p2p.merge.other_versions import BEFORE, MovedVersions, RunFolders
from p2p.merge.plan import (
    Adopt,
    CopyToRun,
    MergePlan,
    NewFile,
    OldFiles,
    RemoveFolder,
    Replace,
    RunToMerge,
    Step,
    Touch,
    WriteApart,
    as_created,
    has_new_content,
    plan,
)
from p2p.transfer.content import CHUNK_BYTES, digests_to_copy
from p2p.transfer.download import Unavailable, fetch_tree
from p2p.transfer.fetching.landing import STAGING
from p2p.transfer.fetching.staging import Begin, Chunks, Staging, locked
from p2p.transfer.sending.choose import folders_above
from p2p.transfer.tree import Entry

Shortcut = tuple[str, Address]  # the root of a tree that may have some of the job's files, and where to get it
_MOST_UNSEEN = 1_000  # of one folder, which may have a dataset
_CHANGED = "it changed here during the download"


class Merge:
    """Call `download`, then `apply`, within `ProjectLedger.updated`."""

    def __init__(self, changes: ProjectChanges, ledger: ProjectLedger, run: RunToMerge) -> None:
        self._changes = changes
        self._ledger = ledger
        self._run = run
        self._top = ledger.top
        self._local = LocalProject(ledger.top)
        self._staging: Staging | None = None
        self._wanted = self._needed_files()

    def download(self, address: Address, begin: Begin, shortcuts: Iterable[Shortcut] = ()) -> None:
        """First takes what it can from the `shortcuts`. Raises Unavailable and OSError, and may then be repeated."""
        wanted = self._wanted.values()
        if not wanted:
            return
        with locked(self._top):
            self._staging = Staging(self._top / STAGING, (new.entry for new in wanted))
            chunks = self._chunks()
            for root, source in shortcuts:
                with suppress(Unavailable):
                    self._staging.download(fetch_tree(root, [source]), source, chunks, begin)
            for tree in {new.tree.root: new.tree for new in wanted}.values():
                self._staging.download(tree, address, chunks, begin)

    def apply(self) -> Merged:
        """Observes the project again, because a download can take hours. Raises OSError."""
        seen = self._observe()
        real_databases = {path for path in seen.possible_databases if self._is_database(path, seen)}
        applier = _Applier(self._changes, self._ledger, self._run, seen, self._wanted, self._staging)
        merged = applier.apply(self._plan(seen, real_databases))
        if not merged.failed:
            if self._changes.is_complete and self._changes.deleted and not self._run.is_apart:
                self._ledger.results.append(self._run.result)
            shutil.rmtree(self._top / STAGING, ignore_errors=True)
        return merged

    def _observe(self) -> Observation:
        if self._run.is_apart:
            return Observation(time.time_ns())
        run, own = self._run, set[str]()
        if run.is_afresh:
            own = afresh.own_files(self._ledger, shlex.split(run.command), has_components=run.has_components)
            own = {path for path in own if self._ledger.files[path].job != run.number}
        observer = ProjectObserver(
            self._changes, self._ledger, self._local, run.started_ns, own, is_unasked=run.is_unasked
        )
        return observer.observe()

    def _plan(self, seen: Observation, database_paths: Collection[str]) -> MergePlan:
        if self._run.is_apart:
            return MergePlan([WriteApart([as_created(self._changes, path, new)]) for path, new in self._wanted.items()])
        is_repeated = self._run.result in self._ledger.results
        return plan(self._changes, seen, self._run, database_paths, is_repeated=is_repeated)

    def _needed_files(self) -> dict[str, WrittenEntry]:
        """Only the download shows which of the job's files are databases, so it covers both cases."""
        if self._run.is_apart:
            return self._missing_in_own_folder()
        seen = self._observe()
        needed = self._plan(seen, ()).downloads()
        if seen.possible_databases:
            needed |= self._plan(seen, seen.possible_databases).downloads()
        return needed

    def _missing_in_own_folder(self) -> dict[str, WrittenEntry]:
        folders = RunFolders(self._top, self._changes.start, self._run.start)
        return {
            path: new
            for path, new in sorted(self._changes.written.items())
            if has_new_content(self._changes, path)
            and not self._local.has(folders.place(path, self._run.folder), new.entry)
        }

    def _is_database(self, path: str, seen: Observation) -> bool:
        """Decides by the content of the local version, or of the job's."""
        local = [self._top / member for member in databases.members(path) if member in seen.here]
        entries = [self._wanted[member].entry for member in databases.members(path) if member in self._wanted]
        staged = [self._top / STAGING / entry.object for entry in entries if entry.is_file]
        return any(map(databases.has_header, local + staged))

    def _chunks(self) -> Chunks:
        """The chunks that local files have already. They save the download of a renamed or extended file."""
        old = ((path, self._changes.uploaded.get(path)) for path in (*self._changes.deleted, *self._wanted))
        return {
            digest: (self._top / path, number * CHUNK_BYTES)
            for path, entry in old
            if entry is not None and entry.is_file and self._local.has(path, entry)
            for number, digest in digests_to_copy(entry.content)
        }


@dataclass
class Merged:
    """What has happened to each path. The values of the last four fields are where the other version is."""

    arrived: list[str] = field(default_factory=list)
    replaced: list[str] = field(default_factory=list)  # those of `arrived` that the user had written and uploaded
    touched: list[str] = field(default_factory=list)  # only their permissions or times have changed
    deleted: list[str] = field(default_factory=list)
    not_deleted: list[str] = field(default_factory=list)
    unseen: list[str] = field(default_factory=list)  # the user's files in folders that the job has created
    not_given: list[str] = field(default_factory=list)  # see `MergePlan`
    outdating: list[str] = field(default_factory=list)  # likewise
    emptied: list[str] = field(default_factory=list)  # withheld folders that were removed
    failed: dict[str, str] = field(default_factory=dict)  # with the cause
    not_moved: dict[str, str] = field(default_factory=dict)  # likewise
    moved: dict[str, str] = field(default_factory=dict)  # versions of other runs
    moved_uploads: dict[str, str] = field(default_factory=dict)  # versions that the job was given
    moved_untouched: dict[str, str] = field(default_factory=dict)  # versions of the user that it was not given
    kept: dict[str, str] = field(default_factory=dict)  # edits of the user, and versions that could not be moved


# -- carrying out a plan -----------------------------------------------------------------------------------------------


class _NotMoved(Exception):
    """A version cannot be moved aside, and may be the only copy."""


class _Applier:
    """Carries out a plan. `staging` has the contents of the `downloaded` paths, and is None if there are none."""

    def __init__(
        self,
        changes: ProjectChanges,
        ledger: ProjectLedger,
        run: RunToMerge,
        seen: Observation,
        downloaded: Collection[str],
        staging: Staging | None,
    ) -> None:
        self._changes = changes
        self._ledger = ledger
        self._run = run
        self._seen = seen
        self._downloaded = downloaded
        self._staging = staging
        self._top = ledger.top
        self._local = LocalProject(ledger.top)
        self._folders = RunFolders(ledger.top, changes.start, run.start)
        self._aside = MovedVersions(ledger, self._local)
        self._merged = Merged()

    def apply(self, plan: MergePlan) -> Merged:
        """Raises OSError."""
        self._merged.not_deleted += plan.not_deleted
        self._merged.not_given += sorted(plan.not_given)
        with self._unlocked():
            for step in plan.steps:
                try:
                    self._take(step)
                except OSError as error:
                    failures = self._merged.not_moved if isinstance(step, CopyToRun) else self._merged.failed
                    failures.update(dict.fromkeys(_paths_of(step), _cause(error)))
        if not self._run.is_apart:
            self._note_created_folders()
        for path, mode, mtime_ns in plan.folders:
            if self._local.is_folder(path):
                set_status(self._top / path, mode, mtime_ns)
                if mode is not None and path in self._changes.uploaded_folders:
                    self._merged.touched.append(path)
        for path, _, mtime_ns in plan.outdating:
            set_status(self._top / path, None, mtime_ns)
            self._merged.outdating.append(path)
        return self._merged

    @contextmanager
    def _unlocked(self) -> Iterator[None]:
        """A program can write a file in a read-only folder, but replacing that file here needs a writable one."""
        modes = {path: self._seen.here[path].stamp.mode for path in self._seen.read_only}
        try:
            for path, mode in modes.items():
                set_status(self._top / path, mode | stat.S_IWUSR, None)
            yield
        finally:
            for path in sorted(filter(self._local.is_folder, modes), reverse=True):
                set_status(self._top / path, modes[path], None)

    def _take(self, step: Step) -> None:
        match step:
            case Replace() | WriteApart() if any(new.path not in self._downloaded for new in step.new):
                raise OSError(_CHANGED)
            case Replace():
                self._replace_or_keep(step)
            case WriteApart():
                self._write_apart(step.new)
            case RemoveFolder():
                self._remove_folder(step.path)
            case Adopt():
                self._adopt(step)
            case Touch():
                self._touch(step)
            case CopyToRun():
                self._merged.moved[step.path] = self._aside.copy(step.path, step.owner)

    # -- checks --------------------------------------------------------------------------------------------------------

    def _is_as_observed(self, path: str) -> bool:
        status = self._local.status(path)
        version = self._seen.here[path]
        if status is None:
            return False
        if version.is_folder:
            return stat.S_ISDIR(status.st_mode)
        if version.has_hard_links:  # a step for another of its names changes its ctime
            return (status.st_size, status.st_mtime_ns) == (version.stamp.size, version.stamp.mtime_ns)
        return ChangeStamp.of(status) == version.stamp

    def _is_still_valid(self, step: Replace) -> bool:
        old = {path for files in step.old for path in files.paths}
        if not all(map(self._is_as_observed, old)) or any(map(self._has_new_side_file, old)):
            return False
        return all(old.issuperset(self._occupants(new)) for new in step.new if new.path not in old)

    def _has_new_side_file(self, path: str) -> bool:
        """A program may have opened a database, whose own file changes only later."""
        unknown = (side for side in databases.side_files(path) if side not in self._seen.here)
        return any(os.path.lexists(f"{self._top}/{side}") for side in unknown) and databases.has_header(
            self._top / path
        )

    def _occupants(self, new: NewFile) -> list[str]:
        if self._local.is_free(new.path):
            return []
        if not self._local.is_folder(new.path):
            return [self._local.obstacle_above(new.path) or new.path]
        return [] if stat.S_ISDIR(new.source.entry.mode) else list(self._local.files_in(new.path))

    # -- steps ---------------------------------------------------------------------------------------------------------

    def _replace_or_keep(self, step: Replace) -> None:
        with suppress(_NotMoved):
            if self._is_still_valid(step):
                self._replace(step)
                return
        if step.new:
            self._write_apart(step.new)
        else:
            self._merged.not_deleted += _paths_of(step)

    def _replace(self, step: Replace) -> None:
        """A single file is replaced by one rename, so that its readers never miss it."""
        written = [new.path for new in step.new]
        is_single = len(written) == 1 and [old.paths for old in step.old] == [written]
        is_atomic = is_single and step.new[0].source.entry.is_file
        places: dict[str, str] = {}
        with ExitStack() as undo:
            for old in step.old:
                places |= self._move_aside(old, undo, by_link=is_atomic)
            for new in step.new:
                self._write(new, new.path)
                if len(step.new) > 1:
                    undo.callback((self._top / new.path).unlink)
            undo.pop_all()
        for old in step.old:
            self._note_departure(old, places, written)
        for new in step.new:
            self._note_arrival(new.path, new.path, new.source.entry)

    def _move_aside(self, old: OldFiles, undo: ExitStack, *, by_link: bool) -> dict[str, str]:
        """Returns the new places. Raises _NotMoved."""
        name = BEFORE + self._run.number if old.owner is None else old.owner.job
        owner = old.owner or Brought(0, self._seen.now_ns, self._run.number, "", "")
        places = {}
        try:
            folder = self._aside.folder_for(old.paths, name)
            for path in old.paths:
                places[path] = self._aside.move(path, folder, owner, by_link=by_link)
                undo.callback(self._aside.move_back, path, places[path])
        except OSError as error:
            rest = [path for path in old.paths if path not in places]
            self._merged.not_moved |= dict.fromkeys(rest, _cause(error))
            if old.origin is not PathOrigin.UPLOADED:
                raise _NotMoved from error
            if not by_link:
                for path in rest:
                    (self._top / path).unlink()
        return places

    def _write(self, new: NewFile, place: str) -> None:
        target = self._top / place
        if stat.S_ISDIR(new.source.entry.mode):
            target.mkdir(parents=True, exist_ok=True)
            set_status(target, new.mode, new.mtime_ns)
            return
        assert self._staging is not None
        draft = self._staging.take(new.source.entry)
        set_status(draft, new.mode, new.mtime_ns)
        if self._local.is_folder(place):
            for folder, _, _ in os.walk(target, topdown=False):
                Path(folder).rmdir()
        move(draft, target)

    def _write_apart(self, files: list[NewFile]) -> None:
        """Writes the files to the run's own folder. A database and its side files get the same one."""
        choices = zip(*(self._folders.places(new.path, self._run.folder) for new in files), strict=True)
        places = next(places for places in choices if all(map(self._fits, files, places)))
        for new, place in zip(files, places, strict=True):
            if not self._local.has(place, new.source.entry):
                self._write(new, place)
                self._note_arrival(new.path, place, new.source.entry)
            if not self._run.is_apart:
                self._merged.kept[new.path] = place

    def _fits(self, new: NewFile, place: str) -> bool:
        """The file of an earlier attempt of this job may be overwritten."""
        if self._folders.is_free(place) or self._local.has(place, new.source.entry):
            return True
        owner = self._ledger.owner(place)
        is_own = owner is not None and (owner.job, owner.command) == (self._run.number, self._run.command)
        return is_own and not self._local.is_folder(place)

    def _remove_folder(self, path: str) -> None:
        with suppress(OSError):  # it has something that the job was not given
            if self._local.is_folder(path):
                (self._top / path).rmdir()
        if is_gone := self._local.status(path) is None:
            self._ledger.note_removal(path)
        if path in self._changes.uploaded_folders:
            (self._merged.deleted if is_gone else self._merged.not_deleted).append(path)
        elif is_gone:
            self._merged.emptied.append(path)

    def _adopt(self, step: Adopt) -> None:
        entry = self._changes.written[step.path].entry
        if not (self._is_as_observed(step.path) or self._local.has(step.path, entry)):
            raise OSError(_CHANGED)
        set_status(self._top / step.path, step.mode, step.mtime_ns)
        self._note_arrival(step.path, step.path, entry)
        if self._run.started_ns is not None and step.path not in self._changes.uploaded:
            place = f"{BEFORE}{self._run.number}/{step.path}"
            if self._aside.has_since(place, self._run.started_ns):  # an interrupted merge has not reported this
                self._merged.moved_untouched[step.path] = place

    def _touch(self, step: Touch) -> None:
        if self._is_as_observed(step.path):
            set_status(self._top / step.path, step.mode, step.mtime_ns)
            if (owner := self._seen.here[step.path].owner) is not None:
                self._ledger.note(step.path, owner)
            self._merged.touched.append(step.path)

    # -- records -------------------------------------------------------------------------------------------------------

    def _note_departure(self, old: OldFiles, places: dict[str, str], written: list[str]) -> None:
        lists = {
            PathOrigin.UPLOADED: self._merged.moved_uploads,
            PathOrigin.OTHER_RUN: self._merged.moved,
            PathOrigin.UNTOUCHED: self._merged.moved_untouched,
        }
        for path in old.paths:
            if path in places:
                lists[old.origin][path] = places[path]
            if old.origin is not PathOrigin.UPLOADED:
                self._ledger.note_removal(path)
            elif path not in written:
                self._ledger.note_removal(path)
                if path in self._changes.uploaded:  # otherwise it is a side file without data
                    self._merged.deleted.append(path)

    def _note_arrival(self, path: str, place: str, entry: Entry) -> None:
        known = self._ledger.files.get(place) or self._ledger.former.get(place)
        brought = self._brought(place, is_apart=place != path)
        if place == path or self._run.is_apart:
            self._merged.arrived.append(path)
        if place not in self._changes.uploaded:
            self._ledger.note(place, brought, entry)
        elif known is not None:
            self._ledger.note(place, known._replace(job=self._run.number), entry)
            if path in self._merged.moved_uploads and self._seen.here[path].owner is None:
                self._merged.replaced.append(path)
        else:
            self._merged.replaced.append(path)
            self._ledger.changed[place] = brought
            self._ledger.note(place, brought, entry)

    def _note_created_folders(self) -> None:
        """Records the folders that the job has created. If one existed here already, its other files are reported,
        because the results of a local trial are easily mistaken for the job's."""
        created = set(filter(self._local.is_folder, self._changes.folders - self._changes.uploaded_folders))
        shared = created & self._seen.here.keys()
        known = self._changes.written.keys() | self._ledger.files.keys()
        entered = self._changes.folders | folders_above(self._ledger.files)
        for folder in sorted(shared):
            if posixpath.dirname(folder) not in shared:
                self._merged.unseen += islice(self._local.others_in(folder, known, entered), _MOST_UNSEEN)
        for folder in created - shared:  # it may become empty later
            self._ledger.note(folder, self._brought(folder, is_apart=False))

    def _brought(self, path: str, *, is_apart: bool) -> Brought:
        folder = max(folders_above([path]) & self._changes.uploaded_folders, key=len, default="")
        return Brought(0, 0, self._run.number, self._run.command, folder, is_apart)


def _cause(error: OSError) -> str:
    return error.strerror or str(error)


def _paths_of(step: Step) -> list[str]:
    """The paths that the job has changed."""
    if isinstance(step, Replace) and not step.new:
        return [path for old in step.old for path in old.paths]
    if isinstance(step, Replace | WriteApart):
        return [new.path for new in step.new]
    return [step.path]
