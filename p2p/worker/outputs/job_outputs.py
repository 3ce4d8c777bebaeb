"""Determines the outputs of a finished attempt, and the warnings about them. Blocks.

They are $P2P_OUTPUT_DIR and the job's kept paths, as its last capture has them. A Python call or a recurring job that
wrote to neither gets its `undeclared` files instead. A job without outputs of its own choice gets its checkpoints too.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from itertools import filterfalse
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.values import file_times
from coordination.jobs.values.publish_if import HAS_OUTPUTS
from coordination.queue.tables.files import Outputs
from p2p.filestore.storing.drafts import Content
from p2p.filestore.storing.store import Store
from p2p.job_folder.folder_layout import WORK
from p2p.snapshots.listing.places import DECLARED, LINKED, OUTPUTS, SnapshotPlaces, plain_path, user_path
from p2p.snapshots.names import is_plain_log
from p2p.snapshots.storing.result_tree import EMPTY, ResultTree, merged, without_copies
from p2p.snapshots.trees import Final, summary
from p2p.transfer.sending.scan import Scanned
from p2p.transfer.times import Times
from p2p.transfer.tree import BadTree, tree_of
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.outputs import output_times
from p2p.worker.outputs.undeclared import UndeclaredFiles, may_fall_back

CHECKPOINT_DIR = b"P2P_CHECKPOINT_DIR"  # the folder for the files of that directory, if one of their paths is taken
_PLACEHOLDER = re.compile(r"%\d*[A-Za-z]")  # in the name of a Slurm log


class StoredFiles(NamedTuple):
    """What storing an attempt's files has produced so far."""

    outputs: Outputs | None = None
    project: Outputs | None = None  # the second tree; see `Outputs.packed`
    times: str = ""  # of the outputs' files; see `coordination.jobs.values.file_times`
    owes_outputs: bool = True  # False if it has written some, or was stopped to run again; see `rest_is_scratch`
    warnings: Sequence[JobWarning] = ()
    failure: str = ""  # why the attempt fails although its process succeeded
    project_times: str = ""

    def packed(self) -> bytes:
        """The value of `AttemptDone.outputs`, or empty."""
        return self.outputs.packed(self.project, self.times, self.project_times) if self.outputs is not None else b""

    @property
    def roots(self) -> list[str]:
        """The trees of the job's result."""
        roots = [tree.root for tree in (self.outputs, self.project) if tree is not None]
        return [*roots, *filter(None, map(file_times.root_of, (self.times, self.project_times)))]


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
    warnings = _unwritten(job, final) if completed else []
    if job.reach is not None and (denials := list(SnapshotPlaces(job).denials())):
        warnings.append(job_warnings.SOME_OUTPUTS_DROPPED(job_warnings.first_of(denials)))
    if not _can_read_outputs(job) and os.path.lexists(job.outputs_folder):
        problem = "$P2P_OUTPUT_DIR is not a readable directory"
        if final is None or not final.outputs.entries:
            raise BadTree(problem)
        warnings.append(job_warnings.SOME_OUTPUTS_DROPPED(problem))
    # The outputs may have placeholders, such as out/.gitkeep.
    result = EMPTY if final is None else final.result
    contents: dict[str, Content] = dict(final.deferred.contents) if final and final.deferred else {}
    part = _part_to_pass_on(job, final) if final is not None and job.spec.keeps_written else None
    if part is not None or (final is not None and _has_chosen_outputs(job, final)):
        owes_outputs = False
        warnings += undeclared.left_behind(job, owes_outputs=False, stored=_linked_in_work(final))
    else:
        scanned, more, _ = undeclared.collect(job, owes_outputs=owes_outputs)
        warnings += more
        if final is not None and final.taken is not None and may_fall_back(job):
            result = merged(result, final.in_checkpoint_dir, CHECKPOINT_DIR)
        if scanned is not None:
            result = merged(ResultTree(scanned.tree, _of_entries(scanned)), result, CHECKPOINT_DIR)
            contents.update(scanned.files)
        if result.tree.entries and (final is None or result.tree is not final.outputs):
            store.add(result.tree, contents, link=False)
    warnings += _about_dropped(job, final, part or result) if final is not None else []
    text = output_times.text_of(result.tree, result.times, store)
    stored = StoredFiles(summary(result.tree), times=text, owes_outputs=owes_outputs, warnings=warnings)
    if part is None or part.tree.root == result.tree.root:
        return stored
    store.add(part.tree, contents, link=False)
    second = Outputs(part.tree.root, part.tree.size, part.tree.files)
    return stored._replace(project=second, project_times=output_times.text_of(part.tree, part.times, store))


def _has_chosen_outputs(job: LocalJob, final: Final) -> bool:
    """Whether the job has written to $P2P_OUTPUT_DIR or to an output that its user has declared."""
    if job.spec.keeps_written:
        return False
    chosen = (OUTPUTS, DECLARED) if set(job.spec.output_paths) - set(job.spec.followed) else OUTPUTS
    return any(path.startswith(chosen) for path in final.written)


def _part_to_pass_on(job: LocalJob, final: Final) -> ResultTree | None:
    """$P2P_OUTPUT_DIR, if the program has put a file there. With `has_outputs`, a stray log must not be published for a
    gate that has lost. Slurm's logs are there too, and some of them are copies."""
    own = final.in_output_dir
    if job.spec.publish_if == HAS_OUTPUTS:
        return own
    files = [entry.path for entry in own.tree.entries if not stat.S_ISDIR(entry.mode)]
    if (batch := job.spec.slurm) is not None:
        logs = [
            _PLACEHOLDER.sub("*", os.path.normpath(name or ".")) for name in (batch.get("output"), batch.get("error"))
        ]
        originals = (os.fsdecode(entry.path) for entry in without_copies(own, final.in_work).tree.entries)
        files = [os.fsencode(path) for path in originals if not any(fnmatchcase(path, log) for log in logs)]
    return own if files or own.dead_links else None


def _about_dropped(job: LocalJob, final: Final, passed_on: ResultTree) -> list[JobWarning]:
    """A link without its target spoils a publication, which a cached step may also get later. wandb links a log of the
    host in every run."""
    links = sorted(filterfalse(is_plain_log, passed_on.dead_links))
    dead = [f"{user_path(link)} is a link whose target is not stored" for link in links]
    warnings = []
    if dropped := [*final.skipped, *(dead if job.spec.publish is not None else ())]:
        warnings.append(job_warnings.SOME_OUTPUTS_DROPPED(job_warnings.first_of(dropped)))
    if left_out := final.left_out or (dead if job.spec.cache else []):
        warnings.append(job_warnings.FILES_NOT_KEPT(job_warnings.first_of(left_out), links=[*map(plain_path, links)]))
    return warnings


def _linked_in_work(final: Final | None) -> set[bytes]:
    start = LINKED + b"/" + os.fsencode(WORK) + b"/"
    return {path.removeprefix(start) for path in final.linked} if final is not None else set()


def _of_entries(scanned: Scanned) -> Times:
    return {entry.path: scanned.times[entry.path] for entry in scanned.tree.entries}


def _can_read_outputs(job: LocalJob) -> bool:
    return os.access(f"{job.outputs_folder}/.", os.R_OK) and (not job.user or job.user.can_reach(job.outputs_folder))


def _unwritten(job: LocalJob, final: Final | None) -> list[JobWarning]:
    """An output or a followed folder that a completed job never wrote may be misspelled. An output is also `absent`
    unless the job was given it with some content, as when make had nothing to do."""
    if final is None:
        return []
    declared = () if job.spec.keeps_written else final.declared
    places = [place for place in declared if not place.is_project and not any(map(place.holds, final.written))]
    prefixes = [place.prefix for place in places]
    followed = [DECLARED + b"/" + os.fsencode(path) for path in job.spec.followed]
    for top in followed if not job.rank else ():
        prefixes += [] if top in prefixes or any(path.startswith(top + b"/") for path in final.written) else [top]
    if not prefixes:
        return []
    # The rules of `publish_if` decide whether its job must have outputs.
    is_required = job.spec.publish_if is None and not job.is_session
    empty = (place.prefix for place in places if is_required and not any(map(place.holds, final.present)))
    fields = {"paths": _as_declared(prefixes), "absent": _as_declared(path for path in empty if path not in followed)}
    of_gang = {"rank": job.rank, "nodes": job.nodes} if job.nodes > 1 else {}
    return [job_warnings.OUTPUT_ABSENT(job_warnings.first_of([*map(user_path, prefixes)]), **fields, **of_gang)]


def _as_declared(prefixes: Iterable[bytes]) -> list[str]:
    return [os.fsdecode(prefix.partition(b"/")[2]) for prefix in prefixes]
