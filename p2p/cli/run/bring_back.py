"""Brings back the files of a finished job, and tells the user what has happened to each of them."""

from __future__ import annotations

import os
import posixpath
import re
import shlex
import shutil
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import filterfalse
from pathlib import Path

from coordination.http.link import Address
from coordination.job_warnings import FILES_OUTSIDE, MOST_NAMED, first_of
from coordination.jobs import outcome
from coordination.jobs.outcome import deletion
from coordination.jobs.received import AnyRecord, as_record
from coordination.wording import files_of, size_of
from p2p.cli import job_specs, transfers
from p2p.cli.client import CliClient
from p2p.cli.follow import Contact
from p2p.cli.ids import full_id
from p2p.cli.job_numbers import array_number_of
from p2p.merge import other_versions
from p2p.merge.job_changes import ProjectChanges, start_of
from p2p.merge.ledger import ProjectLedger, started_afresh, started_ns, started_unasked
from p2p.merge.other_versions import RUNS, run_folder_of
from p2p.merge.plan import RunToMerge
from p2p.merge.three_way import Merge, Merged, Shortcut
from p2p.system.errors import CliError
from p2p.transfer.fetching.fetch_record import final_result, request_bodies
from p2p.transfer.fetching.landing import STAGING, Landed, WantedTrees
from p2p.transfer.fetching.results import AttemptChoice, AttemptDownload, conflicts, left_by
from p2p.transfer.fetching.selection import PathSelection
from p2p.transfer.fetching.staging import Begin, locked
from p2p.transfer.sending.choose import OWN, folders_above
from p2p.transfer.sending.omitted import as_line
from p2p.transfer.tree import Entry

WEIGHTS_SUFFIXES = (".safetensors", ".gguf", ".onnx", ".ckpt", ".keras")  # not .pt, which optimizers use too
_PLAIN = re.compile(r"[\w./=+,@-]+")  # as a pattern, such a path matches only itself


class ProjectDestination:
    """The project at `top`, for the job or array with this record. With `verbose`, lists of files are complete."""

    def __init__(
        self,
        client: CliClient,
        top: Path,
        job: AnyRecord,
        say: Callable[[str], None],
        contact: Contact,
        *,
        verbose: bool = False,
    ) -> None:
        self._contact = contact
        self._client, self._job, self._say, self._ledger = client, job, say, ProjectLedger(top)
        self._is_verbose, self._number = verbose, str(array_number_of(job))
        self._start = start_of(as_record(job_specs.read(client, job["id"]).body) if "counts" in job else job)
        if "counts" in job and not (top / self._start).is_dir():  # it has a placeholder
            self._start = ""
        self.own_folder = top / self._start / RUNS / self._number
        self.has_brought = False
        self._not_given: list[str] = []

    def bring(self, record: AnyRecord) -> None:
        """Brings back the files of a job or of a member. Raises CliError."""
        left = left_by(record, self._ledger.top, AttemptChoice())
        is_member = "." in record["id"]
        if record.get("stopping_on"):
            self._say(f"{record['id']} is still stopping; for its last files: p2pctl run --attach {self._number}")
        if left is None or not self._job.get("output_paths"):
            if self._job.get("output_paths") and not is_member and (staging := self._ledger.top / STAGING).exists():
                with _local_errors(), self._ledger.updated(), suppress(BlockingIOError), locked(self._ledger.top):
                    shutil.rmtree(staging, ignore_errors=True)  # see `stage`; it stays if another fetch is using it
            is_news = self._is_verbose or left is not None or record.get("files_deleted")
            if is_news and not is_member and not record.get("stopping_on"):
                self._say(_why_nothing(record, left, self._number))
            return
        with _local_errors(), self._ledger.updated():
            changes, merged = self._merge(record, left)
            self.has_brought |= bool(merged.arrived)
            self._not_given = merged.not_given
            for line in self._warnings(changes) if is_member else self._report(record, left, changes, merged):
                self._say(line)
        if merged.failed:
            causes = ", ".join(sorted(set(merged.failed.values())))
            raise CliError(f"cannot write {self._named(merged.failed)}: {causes}")
        if final := final_result(record, left, PathSelection(), with_project=True):
            for body in request_bodies([final], self._client.address):
                self._client.connection.notify("/retention/fetched", body)  # or else they count as never fetched

    def conflict(self, p2pctl: str) -> str | None:
        """The error for a job that has written files of which it lacked the user's versions."""
        if not self._not_given:
            return None
        line = as_line(self._not_given[0])
        return (
            f"error: the job did not get your {self._named(self._not_given)}, and wrote its own, so both are kept. "
            f"If the program needs yours, add {line} to {OWN} and run it again. "
            f"To take the job's, move yours away or add {line.removeprefix('!')} instead, "
            f"and use: {p2pctl} run --attach {self._number}"
        )

    def stage(self, expected: AnyRecord, address: Address, begin: Begin, shortcuts: Iterable[Shortcut]) -> None:
        """Downloads what `bring` would need for this record, and merges nothing. Raises as `Merge.download` does."""
        if self._job.get("output_paths") and (left := left_by(expected, self._ledger.top, AttemptChoice())):
            with self._ledger.updated():
                merge = Merge(ProjectChanges(expected, left, address), self._ledger, self._run_of(expected, left))
                merge.download(address, begin, shortcuts)

    def _run_of(self, record: AnyRecord, left: AttemptDownload) -> RunToMerge:
        index = record["id"].partition(".")[2]
        folder, command = posixpath.join(self._number, index).rstrip("/"), shlex.join(self._job["command"])
        result, submitted_ns = f"{left.job} {left.attempt}", round(record["created_at"] * 1e9)
        started = started_ns(record["id"], self._ledger.top)
        run = RunToMerge(result, self._number, command, submitted_ns, self._start, folder, bool(index), started)
        return run._replace(
            is_afresh=started_afresh(record["id"], self._ledger.top),
            has_components=bool(self._job.get("component")),
            is_unasked=started_unasked(record["id"]),
        )

    def _merge(self, record: AnyRecord, left: AttemptDownload) -> tuple[ProjectChanges, Merged]:
        run = self._run_of(record, left)
        downloaded: list[tuple[ProjectChanges, Merge]] = []

        def download_once(address: Address, begin: Begin) -> tuple[ProjectChanges, Merge]:
            with transfers.errors():
                changes = ProjectChanges(record, left, address)
                merge = Merge(changes, self._ledger, run)
                merge.download(address, begin)
            return changes, merge

        def download(address: Address, wanted: WantedTrees, begin: Begin) -> Landed:
            downloaded.append(self._contact.across_outages(partial(download_once, address, begin)))
            return Landed(wanted.into, 0, 0, is_new=False)

        transfers.fetch(self._client, WantedTrees({}, self._ledger.top), download)
        changes, merge = downloaded[0]
        if changes.attempt_folders and not run.is_apart:
            self._ledger.attempt_folders[self._number] = changes.attempt_folders
        if self._job.get("component") and not outcome.is_part(self._job):
            self._ledger.with_components.pop(self._number, None)
            self._ledger.with_components[self._number] = self._job["id"].partition(".")[0]
        if not run.is_apart:
            changes.originals.save()
        return changes, merge.apply()

    def _report(
        self, record: AnyRecord, left: AttemptDownload, changes: ProjectChanges, merged: Merged
    ) -> Iterator[str]:
        yield from self._arrivals(changes, merged)
        yield from self._deletions(changes, merged)
        if self._is_verbose and not (merged.arrived or merged.kept or merged.failed):
            yield "no files came back"
        if self._is_verbose and merged.outdating:
            yield f"your changes to {self._named(merged.outdating)} during the job now count as newer than its files"
        if merged.not_moved:
            causes = ", ".join(sorted(set(merged.not_moved.values())))
            named = self._named(merged.not_moved)
            yield f"warning: cannot move the previous {named} to {self._ledger.earlier}: {causes}"
        for folder, paths in _by_folder(merged.kept, run_folder_of).items():
            yield f"kept your {self._named(paths)}; the job's version is in {self._shown(folder)}"
        yield from self._moves(changes, merged)
        if changes.skipped:
            skipped = self._named(f"{path}/" for path in changes.skipped)
            yield f"repositories and tagged caches stay on the node: {skipped} (--output PATH keeps one)"
        if merged.unseen:
            yield f"beside the job's files, and not uploaded: {self._named(merged.unseen)}"
        if left.skips_end:
            rest = f"for those at its end: p2pctl fetch --failed {self._number} DIR"
            yield f"its last files may be half written, so only those of its last snapshot come back ({rest})"
        elif left.is_snapshot and not (record.get("stopping_on") or _has_final_snapshot(record)):
            yield "these are the files of the job's last snapshot; what it wrote after that was not stored"
        yield from self._warnings(changes)

    def _moves(self, changes: ProjectChanges, merged: Merged) -> Iterator[str]:
        for folder, paths in _by_folder(merged.moved_untouched, _first_folder).items():
            why = "because the job has written its own files (yours was not uploaded)"
            yield f"moved your {self._named(paths)} to {shown(self._ledger.earlier / folder)}, {why}"
        if self._is_verbose:
            for folder, paths in _by_folder(merged.moved_uploads, _first_folder).items():
                why = "because the job has changed or deleted it"
                yield f"moved the uploaded {self._named(paths)} to {shown(self._ledger.earlier / folder)}, {why}"
        by_folder = _by_folder(merged.moved, _first_folder)
        if len(by_folder) > 1 and not self._is_verbose:
            by_folder = {"": list(merged.moved)}
        for folder, paths in by_folder.items():
            why = "so that two runs' files do not mix"
            if not changes.is_complete and changes.uploaded.keys() >= set(paths):
                why = "to make room for this job's files"
            yield f"moved the previous {self._named(paths)} to {shown(self._ledger.earlier / folder)}, {why}"
        if merged.emptied and self._is_verbose:
            yield f"removed the empty folders of earlier runs: {self._named(merged.emptied)}"
        if newest := [*merged.moved.values(), *merged.moved_uploads.values(), *merged.moved_untouched.values()]:
            yield from other_versions.trim(self._ledger, newest, self._stored_by, self._named)

    def _copies(self, paths: Iterable[str], merged: Merged) -> str:
        """The folders that have the uploaded versions of these paths. Empty if there are none."""
        folders = {_first_folder(merged.moved_uploads[path]) for path in paths if path in merged.moved_uploads}
        return " and ".join(shown(self._ledger.earlier / folder) for folder in sorted(folders))

    def _arrivals(self, changes: ProjectChanges, merged: Merged) -> Iterator[str]:
        if merged.arrived:
            known = changes.uploaded | {path: new.entry for path, new in changes.written.items()}
            entries = {path: known[path] for path in merged.arrived}
            times = {path: new.mtime_ns or 0 for path, new in changes.written.items()}
            paths = most_wanted_first({path: entry.size for path, entry in entries.items()}, times)
            files = [path for path in paths if not stat.S_ISDIR(entries[path].mode)]
            size = size_of(sum(entry.size for entry in entries.values()))
            if files:
                yield f"brought back {files_of(len(files))}, {size}: {self._named(files, is_sorted=True)}"
            if len(files) < len(paths) and (self._is_verbose or not files):
                yield f"brought back empty folders: {self._named(set(paths).difference(files))}"
        if merged.replaced:
            undo = self._copies(merged.replaced, merged) or f"p2pctl fetch --code {self._number} DIR"
            yield f"the job changed {self._named(merged.replaced)} (for the old version: {undo})"
        if merged.touched and self._is_verbose:
            yield f"the job changed the time or permissions of {self._named(merged.touched)}"

    def _deletions(self, changes: ProjectChanges, merged: Merged) -> Iterator[str]:
        def named(paths: Collection[str]) -> str:
            marked = {path + "/" if path in changes.uploaded_folders else path for path in paths}
            outermost = (path for path in marked if marked.isdisjoint(f"{up}/" for up in folders_above([path[:-1]])))
            return self._named(marked if self._is_verbose else outermost)

        if merged.deleted:
            undo = _undo(set(merged.deleted), self._number, self._ledger.top)
            are_results = not self._is_verbose and self._ledger.former.keys() >= set(merged.deleted)
            copies = "" if are_results else self._copies(merged.deleted, merged)
            kept = f", and kept a copy in {copies}" if copies else ""
            yield f"deleted {named(merged.deleted)}, as the job did{kept} (to undo: {undo})"
        if merged.not_deleted:
            why = "it has changed here, has other files, or is in a read-only folder"
            why = why if changes.is_complete else "its outputs are incomplete"
            yield f"kept {named(merged.not_deleted)}, which the job deleted, because {why}"

    def _warnings(self, changes: ProjectChanges) -> Iterator[str]:
        if changes.conflicts:
            yield f"warning: {conflicts(changes.conflicts)}"
        yield from (f"warning: {warning}" for warning in changes.warnings)
        if not changes.is_described and changes.uploaded and "counts" not in self._job:
            yield (
                "deletions, modification times and files above the job's folder did not come back, "
                "because the job has no record of them; only jobs of p2pctl run keep one"
            )

    def _stored_by(self, number: str) -> list[Entry]:
        with suppress(CliError, OSError), transfers.errors():
            record = as_record(self._client.get(f"/jobs/{full_id(self._client, number)}"))
            if "counts" not in record and (left := left_by(record, self._ledger.top, AttemptChoice())):
                changes = ProjectChanges(record, left, self._client.address())
                return [*changes.uploaded.values(), *(new.entry for new in changes.written.values())]
        return []

    def _named(self, paths: Iterable[str], *, is_sorted: bool = False) -> str:
        """As seen from the folder where the job started."""
        names = [self._from_start(path) for path in (paths if is_sorted else sorted(paths))]
        names = [name if name.isprintable() else repr(name) for name in names]
        return ", ".join(names) if self._is_verbose else first_of(names)

    def _from_start(self, path: str) -> str:
        relative = posixpath.relpath(f"/{path}", f"/{self._start}") if self._start else path.rstrip("/")
        return f"{relative}/" if path.endswith("/") else relative

    def _shown(self, folder: str) -> str:
        return shown(self._ledger.top / folder)


def most_wanted_first(sizes: Mapping[str, int], mtimes_ns: Mapping[str, int]) -> list[str]:
    """Model weights, the newest first, then other files by size. An adapter can be smaller than its tokenizer."""
    weights = {path for path in sizes if path.endswith(WEIGHTS_SUFFIXES)}
    newest = sorted(weights, key=lambda path: (-mtimes_ns.get(path, 0), path))
    return newest + sorted(sizes.keys() - weights, key=lambda path: (-sizes[path], path))


@contextmanager
def _local_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise CliError(f"cannot bring the files back: {error}") from None


def _undo(deleted: Collection[str], number: str, top: Path) -> str:
    """Without patterns, the command also reports every file that has changed since the upload."""
    outermost = sorted(path for path in deleted if folders_above([path]).isdisjoint(deleted))
    is_plain = len(outermost) <= MOST_NAMED and all(_PLAIN.fullmatch(path) for path in outermost)
    patterns = [f"--include=/{path}" for path in outermost] if is_plain else []
    return shlex.join(["p2pctl", "fetch", "--code", *patterns, number, os.path.relpath(top, _here(top))])


def files_not_back(record: AnyRecord) -> list[str]:
    """What the job has written outside its project, where the same command in a shell would have left it here."""
    paths = []
    for warning in filter(FILES_OUTSIDE.matches, outcome.warning_details(record)):
        paths += warning["fields"].get("beside", ())
        paths += filterfalse(os.path.lexists, warning["fields"].get("at_home", ()))
    return list(dict.fromkeys(paths))


def _has_final_snapshot(record: AnyRecord) -> bool:
    snapshot = record.get("snapshot")
    return snapshot is not None and snapshot["final"]


def _why_nothing(record: AnyRecord, left: AttemptDownload | None, number: str) -> str:
    if deleted := record.get("files_deleted"):
        return f"no files came back: the job's files were {deletion(deleted)}"
    if record.get("output_paths"):
        return "no files came back: the job left none"
    stored = f"; p2pctl fetch {number} downloads those that were stored" if left else ""
    return f"no files came back: the job has no outputs (--output PATH){stored}"


def _by_folder(places: Mapping[str, str], run_folder: Callable[[str], str]) -> dict[str, list[str]]:
    """The paths, by the folder of the run that has their other version."""
    found: dict[str, list[str]] = {}
    for path, place in places.items():
        found.setdefault(run_folder(place), []).append(path)
    return found


def _first_folder(place: str) -> str:
    return place.partition("/")[0]


def _here(top: Path) -> Path:
    """The current folder, or `top` if the job has deleted that."""
    with suppress(OSError):
        return Path.cwd().resolve()
    return top


def shown(folder: Path) -> str:
    """Relative to the current folder, if it is inside that."""
    with suppress(ValueError, OSError):
        return f"{folder.relative_to(Path.cwd().resolve())}{os.sep}"
    return f"{folder}{os.sep}"
