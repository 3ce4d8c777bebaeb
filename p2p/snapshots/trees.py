"""Stores the trees of one attempt's snapshots, and describes each snapshot for the queue. Blocks.

One snapshot has several trees, which share their files: the *whole* one that a restore needs, the outputs and the
checkpoints that users can download, and one for each followed folder. `capture` calls `SnapshotTrees.store` for each
state that it has captured. It returns a `Taken` for a running attempt, and a `Final` for a finished one.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from p2p.filestore.storing.additions import TreeAddition
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Store
from p2p.snapshots import names
from p2p.snapshots.activity import Period
from p2p.snapshots.doubts.evidence import Doubt
from p2p.snapshots.followed import followed_tree
from p2p.snapshots.job import SnapshotJob
from p2p.snapshots.listing.places import CHECKPOINTS, DECLARED, Listing, SnapshotPlace, user_path
from p2p.snapshots.listing.project_manifest import in_project
from p2p.snapshots.storing.files import UNREADABLE, SnapshotContents
from p2p.snapshots.storing.into_store import Capture
from p2p.snapshots.storing.result_tree import EMPTY, ResultTree
from p2p.transfer.project_manifest import ABOVE
from p2p.transfer.tree import Entry, Tree

log = logging.getLogger(__name__)
# The new work among the files, without these paths.
FindWork = Callable[[SnapshotContents, Collection[bytes]], "SavedNewWork"]


class Metrics(NamedTuple):
    """The job's metrics for a snapshot: all values for its tree, and their summary for the queue."""

    metric_values: bytes = b""
    summary: str = ""


class SavedNewWork(NamedTuple):
    """The attempt's new work in a snapshot. The fields are those of `Snapshot`."""

    saved_after_ms: int = 0
    was_restored: bool = False
    has_changed: bool = False
    has_advanced: bool = False


class SnapshotTrees:
    """Stores the snapshots of one attempt. `metrics` and `work` are described in `SnapshotWatcher`."""

    def __init__(
        self, job: SnapshotJob, capture: Capture, metrics: Callable[[Listing], Metrics], work: FindWork
    ) -> None:
        self._job, self._capture, self._metrics, self._work = job, capture, metrics, work
        self._upload: set[Entry] | None = None
        self.given: Listing = {}  # what the working directory had in the places, if that is known
        self.has_state = False  # of the last snapshot, which may be the restored one; see `Snapshot`
        self._restored_state: set[bytes] = set()
        self._complete_state: set[bytes] = set()  # of the last complete snapshot, or else the restored one

    def _uploaded(self) -> set[Entry]:
        if self._upload is None:
            self._upload = self._capture.uploaded()
        return self._upload

    def note_restored(self, entries: Iterable[Entry]) -> None:
        self._restored_state = self._complete_state = self._state_in(entries)
        self.has_state = bool(self._restored_state)

    def store(
        self,
        files: SnapshotContents,
        ending: str,
        doubt: Doubt | None,
        *,
        is_overdue: bool,
        unfinished: Collection[bytes],
    ) -> Snapshot | None:
        """Followers do not get the `unfinished` files. Returns None for a member of a gang that has no files."""
        job = self._job
        if not files.listing and job.nodes > 1 and not (job.spec.followed or job.spec.follows):
            return None
        metrics = self._metrics_of(files.listing)
        whole, outputs, checkpoints = files.whole(metrics.metric_values), files.outputs, files.checkpoints
        followed = {path: followed_tree(job, path, files, unfinished, self._uploaded()) for path in job.spec.followed}
        self.keep(files, [whole, outputs, checkpoints, *followed.values()])
        unusable = {doubt.path} if doubt is not None and doubt.is_certain else set()
        flaws = files.flawed()
        work = self._work(files, {*unusable, *flaws})
        written = (files.entries[path] for path in self.written(files) if path in files.entries)
        usable = [entry for entry in written if entry.path not in unusable]
        state = self._state_in(entry for entry in usable if entry.path not in flaws)
        self.has_state = bool(work.saved_after_ms or state or (flaws and self._state_in(usable)))
        has_new_state = not state <= (self._complete_state if flaws else self._restored_state)
        if not flaws:
            self._complete_state = state
        job.protection.note_capture(_flawed_at(files, flaws))
        flaw = job.reportable(first_of([f"{user_path(path)} {phrase}" for path, phrase in sorted(flaws.items())]))
        return Snapshot(
            whole=Outputs(whole.root, whole.size, whole.files),
            outputs=summary(outputs) or summary(checkpoints),
            checkpoints=summary(checkpoints),
            name=_newest_checkpoint(files.listing),
            resumes=resumes(files.listing),
            ending=ending,
            metrics=metrics.summary,
            has_project=files.project is not None,
            followed={path: Outputs(tree.root, tree.size, tree.files) for path, tree in followed.items()},
            doubt=flaw if doubt is None else job.reportable(doubt.reason),
            is_overdue=bool(flaw) if doubt is None else is_overdue,
            has_state=self.has_state,
            flaw=flaw,
            is_unproven=any(phrase != UNREADABLE for phrase in flaws.values()),
            has_new_state=has_new_state,
            **work._asdict(),
        )

    def _metrics_of(self, listing: Listing) -> Metrics:
        try:
            return self._metrics(listing)
        except Exception:  # the files matter more
            log.exception("a snapshot of job %s lacks its metrics", self._job.id)
            return Metrics()

    def keep(self, files: SnapshotContents, trees: Iterable[Tree]) -> None:
        if by_root := {tree.root: tree for tree in trees if tree.entries}:
            self._capture.keep(files, by_root.values())

    def store_project(self, files: SnapshotContents, *, is_synced: bool) -> Tree | None:
        if files.project is None:
            return None
        is_complete = is_synced and not _is_unreadable(files)
        if self._job.spec.component:  # see `continuing`
            tree = replace(files, project=files.project._replace(is_complete=is_complete)).whole()
        else:
            uploaded = self._uploaded() if files.project.start else ()
            tree = files.project_tree(uploaded, is_complete=is_complete)
        self.keep(files, [tree])
        return tree

    def written(self, files: SnapshotContents) -> list[bytes]:
        changed = (path for path, stamp in files.listing.items() if self.given.get(path) != stamp)
        return [path for path in changed if path not in files.unreturned and path not in files.unwritten]

    def _state_in(self, entries: Iterable[Entry]) -> set[bytes]:
        """The contents that are neither logs, settings nor uploaded."""
        contents = {entry.content for entry in entries if entry.size and not names.precedes_checkpoints(entry.path)}
        return contents and contents - {entry.content for entry in self._uploaded()}


def _flawed_at(files: SnapshotContents, flaws: Mapping[bytes, str]) -> float:
    """The monotonic time of the last change of a flawed file that may be part of a save. The stamp of an unproven file
    may not show it."""
    paths = [path for path in flaws if not names.precedes_checkpoints(path)]
    if any(flaws[path] != UNREADABLE or path not in files.listing for path in paths):
        return time.monotonic()
    changed_at = max((files.listing[path].ctime_ns / 1e9 for path in paths), default=-math.inf)
    return changed_at - time.time() + time.monotonic()


def _newest_checkpoint(listing: Listing) -> str:
    paths = (path for path in listing if names.parent_of(path) == CHECKPOINTS)
    newest = max(paths, key=lambda path: (listing[path].mtime_ns, path), default=b"")
    return names.name_of(newest).decode(errors="backslashreplace")


def not_kept(files: SnapshotContents) -> tuple[list[str], list[str]]:
    """`Final.skipped` and `Final.left_out`. A project's manifest keeps the links that stay inside it."""
    listing, project = files.listing | files.returned, files.project
    ignored = {*files.unreturned, *files.unwritten, *files.result.stored_links}
    dropped, left_out = [], []
    for path, text in sorted(files.skipped.items()):
        if path in ignored or path.startswith(CHECKPOINTS):
            continue
        if listing[path].is_file or listing[path].is_directory:
            dropped.append(text)
        elif project is None or in_project(path, project.start) not in project.links:
            left_out.append(text)
    return dropped, left_out


def _is_unreadable(files: SnapshotContents) -> bool:
    """Whether a file or directory was skipped. The job may have moved a deleted file there."""
    listing = files.listing | files.returned
    return any(listing[path].is_file or listing[path].is_directory for path in files.skipped.keys() - files.unreturned)


def resumes(listing: Listing) -> bool:
    return any(path.startswith((CHECKPOINTS, DECLARED, ABOVE)) for path in listing)


# -- what a capture returns --------------------------------------------------------------------------------------------


class Taken(NamedTuple):
    """A snapshot in this node's store; None for a member of a gang that has no files. `saved_at` is the time of its
    newest save, and `large` has the sizes of its large objects. It has the followed folders as of `followed_at`."""

    snapshot: Snapshot | None
    at: float
    period: Period
    saved_at: float = -math.inf
    large: Mapping[str, int] = {}
    followed_at: float = -math.inf


class Final(NamedTuple):
    """The files of a finished attempt. `outputs` and `checkpoints` are in the store. `taken` is None if no snapshot is
    needed, or if the hardware may have damaged the files. `interruption` says why they may be unusable, and
    `is_passed_over` that the next attempt starts from an earlier state because of that.

    `skipped` has messages about outputs that could not be kept, and `left_out` about sockets, pipes and links
    to the host, which tools such as wandb always create."""

    taken: Taken | None
    result: ResultTree  # its outputs
    in_checkpoint_dir: ResultTree
    interruption: str
    skipped: list[str]
    left_out: list[str]
    resumes: bool  # see `Snapshot`
    written: list[bytes]  # the paths of the listing, without those that came unchanged with the working directory
    project: Tree | None = None  # in the store; only of a job with that field
    is_passed_over: bool = False
    declared: Sequence[SnapshotPlace] = ()
    # The `outputs`, if they are not in the store yet; see `SnapshotWatcher.finish`.
    deferred: TreeAddition | None = None
    in_work: ResultTree = EMPTY  # this and the next: the parts of `result`
    in_output_dir: ResultTree = EMPTY
    present: Sequence[bytes] = ()  # the paths of the listing that have any content
    linked: Sequence[bytes] = ()  # the paths of the listing that links have added
    changed_after_restore: Sequence[bytes] | None = None  # None unless its working directory was restored by default

    @property
    def outputs(self) -> Tree:
        return self.result.tree

    @property
    def checkpoints(self) -> Tree:
        return self.in_checkpoint_dir.tree


def large_objects(entries: Iterable[Entry], store: Store) -> dict[str, int]:
    """The sizes of the large objects among these entries, without their holes. Blocks."""
    sizes = {entry.object: store.data_bytes(entry) for entry in entries if entry.size >= LARGE_BYTES}
    return {id: size for id, size in sizes.items() if size >= LARGE_BYTES}


def summary(tree: Tree) -> Outputs | None:
    """A tree as the queue records it; None if it is empty."""
    return Outputs(tree.root, tree.size, tree.files) if tree.entries else None
