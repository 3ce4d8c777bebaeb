"""Determines the outputs of a finished attempt, and the warnings about them. Blocks.

They are $P2P_OUTPUT_DIR and the declared outputs. If the job wrote to neither, they are the files that it wrote in its
working directory, together with those in $P2P_CHECKPOINT_DIR. An interactive job always keeps all of these.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.values import file_times
from coordination.queue.tables.files import Outputs
from p2p.filestore.storing.drafts import Content
from p2p.filestore.storing.store import Store
from p2p.transfer.times import NO_TIMES, Times
from p2p.transfer.tree import BadTree, Tree, tree_of
from p2p.worker.agent.outputs import output_times
from p2p.worker.agent.outputs.undeclared import UndeclaredFiles, may_fall_back
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.snapshots.places import DECLARED, OUTPUTS, SnapshotPlaces, user_path
from p2p.worker.snapshots.storing.files import merged, merged_times
from p2p.worker.snapshots.taken import Final, summary

CHECKPOINT_DIR = b"P2P_CHECKPOINT_DIR"  # the folder for the files of that directory, if one of their paths is taken


class StoredFiles(NamedTuple):
    """What storing an attempt's files has produced so far."""

    outputs: Outputs | None = None
    project: Outputs | None = None  # the tree that is published beside them (docs/internals/files.md)
    times: str = ""  # of the outputs' files; see `coordination.jobs.values.file_times`
    owes_outputs: bool = True  # False if it has written some, or was stopped to run again; see `rest_is_scratch`
    warnings: Sequence[JobWarning] = ()
    failure: str = ""  # why the attempt fails although its process succeeded

    def packed(self) -> bytes:
        """The value of `AttemptDone.outputs`, or empty."""
        return self.outputs.packed(self.project, self.times) if self.outputs is not None else b""

    @property
    def roots(self) -> list[str]:
        """The trees of the job's result."""
        roots = [tree.root for tree in (self.outputs, self.project) if tree is not None]
        return [*roots, *filter(None, [file_times.root_of(self.times)])]


def outputs_of(
    job: LocalJob,
    final: Final | None,
    undeclared: UndeclaredFiles,
    store: Store,
    *,
    completed: bool,
    owes_outputs: bool = True,
) -> StoredFiles:
    """Stores the outputs. `final` is None if the job has no snapshot files. Raises BadTree, BadPart if a file changes
    meanwhile, and OSError if the disk is full."""
    stored = _outputs_of(job, final, undeclared, store, completed=completed, owes_outputs=owes_outputs)
    if final is None or final.project is None:
        return stored
    if stored.outputs is None:  # the project tree is published as a part of the outputs
        store.add(empty := tree_of(()), {}, link=False)
        stored = stored._replace(outputs=Outputs(empty.root, 0, 0))
    return stored._replace(project=summary(final.project))


def _outputs_of(
    job: LocalJob,
    final: Final | None,
    undeclared: UndeclaredFiles,
    store: Store,
    *,
    completed: bool,
    owes_outputs: bool,
) -> StoredFiles:
    warnings = _unwritten(job, final) if completed and not job.is_session else []
    if job.reach is not None and (denials := list(SnapshotPlaces(job).denials())):
        warnings.append(job_warnings.SOME_OUTPUTS_DROPPED(job_warnings.first_of(denials)))
    if not _can_read_outputs(job) and os.path.lexists(job.outputs_folder):
        problem = "$P2P_OUTPUT_DIR is not a readable directory"
        if final is None or not final.outputs.entries:
            raise BadTree(problem)
        warnings.append(job_warnings.SOME_OUTPUTS_DROPPED(problem))
    if final is not None and final.skipped:
        warnings.append(job_warnings.SOME_OUTPUTS_DROPPED(job_warnings.first_of(final.skipped)))
    if final is not None and final.outside_links:
        warnings.append(job_warnings.FILES_NOT_KEPT(job_warnings.first_of(final.outside_links)))
    chosen = (OUTPUTS, DECLARED) if set(job.spec.output_paths) - set(job.spec.followed) else OUTPUTS
    if final is not None and not job.is_session and any(path.startswith(chosen) for path in final.written):
        text = output_times.text_of(final.outputs, final.output_times, store)
        warnings += undeclared.left_behind(job, owes_outputs=False)
        return StoredFiles(summary(final.outputs), times=text, owes_outputs=False, warnings=warnings)
    scanned, more = undeclared.collect(job, owes_outputs=owes_outputs)
    # The outputs may have placeholders, such as out/.gitkeep.
    tree, times = (final.outputs, final.output_times) if final is not None else (tree_of(()), NO_TIMES)
    if job.is_session:  # its snapshot has some of the files that were collected
        twice = set(undeclared.below_start(job))
        tree = tree_of(entry for entry in tree.entries if entry.path not in twice)
        times = _of_entries(tree, times)
    if final is not None and final.taken is not None and may_fall_back(job):
        tree = merged(tree.entries, final.checkpoints.entries, CHECKPOINT_DIR)
        times = merged_times(tree, times, final.checkpoint_times, CHECKPOINT_DIR)
    if scanned is not None:
        tree = merged(scanned.tree.entries, tree.entries, CHECKPOINT_DIR)
        times = merged_times(tree, _of_entries(scanned.tree, scanned.times), times, CHECKPOINT_DIR)
    if tree.entries:
        contents: dict[str, Content] = dict(scanned.files) if scanned is not None else {}
        if final is not None and final.deferred is not None:
            contents.update(final.deferred.contents)
        store.add(tree, contents, link=False)
    text = output_times.text_of(tree, times, store)
    return StoredFiles(summary(tree), times=text, owes_outputs=owes_outputs, warnings=[*warnings, *more])


def _of_entries(tree: Tree, times: Times) -> Times:
    return {entry.path: times[entry.path] for entry in tree.entries}


def _can_read_outputs(job: LocalJob) -> bool:
    return os.access(f"{job.outputs_folder}/.", os.R_OK) and (not job.user or job.user.can_reach(job.outputs_folder))


def _unwritten(job: LocalJob, final: Final | None) -> list[JobWarning]:
    """An output or a followed folder that a completed job never wrote may be misspelled. Only rank 0 is checked."""
    written = final.written if final is not None else ()
    declared = final.declared if final is not None else ()
    places = [place for place in declared if not job.rank and not any(map(place.holds, written))]
    prefixes = [place.prefix for place in places if not place.is_project]
    for top in (DECLARED + b"/" + os.fsencode(path) for path in job.spec.followed if not job.rank):
        prefixes += [] if top in prefixes or any(path.startswith(top + b"/") for path in written) else [top]
    paths = [os.fsdecode(prefix.partition(b"/")[2]) for prefix in prefixes]
    return (
        [job_warnings.OUTPUT_ABSENT(job_warnings.first_of([*map(user_path, prefixes)]), paths=paths)] if paths else []
    )
