"""Restores the first of the job's snapshots that any node has, before an attempt starts."""

from __future__ import annotations

import logging
import os
import stat
import sys
from collections.abc import Collection, Iterator, Mapping, Set
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgpack

from coordination import job_warnings
from coordination.errors import OutcomeUnknown, Refused
from coordination.job_warnings import JobWarning
from coordination.jobs.values.output_paths import WHOLE_DIRECTORY
from coordination.leader.files.lost import LOST
from coordination.retries import SLOW
from p2p.filestore.fetching.fetches import PATIENCE_SECONDS
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Missing
from p2p.system.job_user import acting
from p2p.transfer.download import Unavailable
from p2p.transfer.project_manifest import ABOVE
from p2p.transfer.tree import BadTree, Tree
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.folders.folder_scan import Stamp, read_manifest
from p2p.worker.snapshots import omitted
from p2p.worker.snapshots.activity import Borrowed
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.places import UNRETURNED, SnapshotPlace, SnapshotPlaces, user_path
from p2p.worker.snapshots.received import NOTHING, ReceivedPieces
from p2p.worker.snapshots.restore import Contents, Restore, checkpoint_contents, contents_of
from p2p.worker.snapshots.restoring import continuing, member_trees, shortfalls
from p2p.worker.snapshots.volume import AttemptVolume, GivenAttributes, check, locations

log = logging.getLogger(__name__)

BORROWED_FILE = "borrowed"  # in the attempt's folder, so that it outlasts a restart of the node


class _Source(NamedTuple):
    """`roots` are keyed by rank. `is_checkpoint`: see `checkpoint_contents`. `of_gang` is set if
    `roots` has only this member's tree, and has the paths of all members."""

    roots: Mapping[int, str]
    is_checkpoint: bool = False
    of_gang: Set[bytes] | None = None


def _sources(job: LocalJob) -> Iterator[_Source]:
    for snapshot in job.spec.snapshots:
        yield _Source({member["rank"]: member["root"] for member in snapshot["members"]})
    for saved in job.spec.checkpoints:
        yield _Source({0: saved["root"]}, is_checkpoint=True)


async def restore(
    files: NodeFiles, job: LocalJob, others: Collection[LocalJob], received: ReceivedPieces = NOTHING
) -> tuple[Contents, list[JobWarning]]:
    """Returns what was restored, and the warnings about it. `others` are the jobs that run on this node.
    Waits for nodes that are away for a moment. Raises OSError, and Unavailable if a gang's members could differ."""
    contents, warnings, sources = Contents(), list[JobWarning](), list(_sources(job))
    if not job.spec.working_dir:  # otherwise they exist
        await files.run(_make_folders, job)
    if WHOLE_DIRECTORY in job.spec.output_paths:
        await files.run(job.act, _note_given, job)
    for n, source in enumerate(sources):
        own = None
        try:
            if n:
                await _check_not_lost(files, source)
            if job.nodes > 1 and job.spec.restore == "own" and not source.is_checkpoint:
                of_gang = await paths_in(files, source.roots.values())
                own = _Source({rank: root for rank, root in source.roots.items() if rank == job.rank}, of_gang=of_gang)
            contents, warnings = await _bring(files, job, own or source, others, received)
        except (Unavailable, Missing, BadTree) as error:
            log.warning("job %s, attempt %d: a snapshot cannot be restored: %s", *job.key, error)
            if job.nodes > 1 and (own or await _is_held(files, source)):
                raise Unavailable(f"other ranks of the gang may have its newest snapshot: {error}") from None
            continue
        older = job_warnings.OLDER_SNAPSHOT(
            "from an older snapshot, because no node had the newest", attempt=job.attempt
        )
        warnings = [older, *warnings] if n else warnings
        break
    else:
        if sources:
            lost = job_warnings.CHECKPOINT_LOST("because no node had its checkpoints any more", attempt=job.attempt)
            warnings = [lost]
        if job.spec.continues:
            contents, warnings = await _continue(files, job, received, warnings)
    if job.spec.starts_afresh:
        warnings.append(
            job_warnings.CHECKPOINT_LOST("because it had failed with its restored files", attempt=job.attempt)
        )
    if job.spec.project and contents.directories:
        await files.run(job.act, _read_back, job, contents)
    if job.nodes > 1:
        await files.run(_write_borrowed, job, contents)
    return contents, warnings


def _note_given(job: LocalJob) -> None:
    omitted.note_given(job, SnapshotPlaces(job).repositories_and_caches())


def _claim_for_job(job: LocalJob, contents: Contents) -> None:
    """A folder that is in the snapshot is the job's, although an earlier attempt may have left it on this disk."""
    given = omitted.given_to(job) or set()
    if own := {path for path in given if path in contents.directories or path in contents.entries}:
        omitted.note_given(job, given - own)


async def _continue(
    files: NodeFiles, job: LocalJob, received: ReceivedPieces, warnings: list[JobWarning]
) -> tuple[Contents, list[JobWarning]]:
    """`warnings` are those so far. Raises Unavailable, as for an input, because the other copies continue."""
    earlier = await files.run(continuing.earlier_of, job)
    if earlier is None:
        return Contents(), warnings
    await files.run(files.store.check_all, earlier.roots.values())
    await member_trees.for_each(earlier.roots.values(), files.ensure)
    try:
        contents, more = await files.run(_lay_out_earlier, files, job, earlier, received)
    except BadTree as error:
        return Contents(), [job_warnings.CHECKPOINT_LOST(f"because {error}", attempt=job.attempt)]
    return contents, [*warnings, *more]


def _lay_out_earlier(
    files: NodeFiles, job: LocalJob, earlier: continuing.RunToContinue, received: ReceivedPieces
) -> tuple[Contents, list[JobWarning]]:
    with ExitStack() as stack:
        trees = {rank: stack.enter_context(files.store.using(root)) for rank, root in earlier.roots.items()}
        contents, writer = continuing.lay_out(job, trees, earlier.edited, files.store, received)
    return contents, _complete(SnapshotPlaces(job), writer, contents)


def _read_back(job: LocalJob, contents: Contents) -> None:
    """See `p2p.worker.snapshots.volume`. A file without a status is writable, unless it was uploaded
    read-only."""
    volume = AttemptVolume(job)
    written = {}
    links = set()
    for path, location in locations(SnapshotPlaces(job), [*contents.directories, *contents.entries]).items():
        entry = contents.entries.get(path)
        permissions = volume.given_permissions(location, is_directory=entry is None)
        if path in contents.statuses:
            permissions = contents.statuses[path].mode & 0o777
        elif entry is not None and permissions != entry.mode & 0o777:
            permissions = entry.mode & 0o777 | stat.S_IWUSR
        if entry is not None and entry.is_link:
            links.add(location)
        if path in contents.times:
            written[location] = GivenAttributes(permissions, contents.times[path])
    check(job, written, links)
    volume.note(written)


def _make_folders(job: LocalJob) -> None:
    job.make_folder()
    if job.cwd == job.work:
        with acting(job.user):
            job.work.mkdir(exist_ok=True)


async def _check_not_lost(files: NodeFiles, source: _Source) -> None:
    """The snapshots of a lost site are all gone, and the job has waited for their nodes once. Raises Unavailable."""
    for root in source.roots.values():
        if not files.store.has(root) and (absence := await files.absence(root)) is not None and absence.state == LOST:
            raise Unavailable(absence.about(root))


async def _is_held(files: NodeFiles, source: _Source) -> bool:
    """Whether the leader knows a node for each tree. Then this member must not fall back to an older snapshot."""
    holders = await files.leader.holders(list(source.roots.values()))
    return all(holders.get(root) for root in source.roots.values())


async def _bring(
    files: NodeFiles, job: LocalJob, source: _Source, others: Collection[LocalJob], received: ReceivedPieces = NOTHING
) -> tuple[Contents, list[JobWarning]]:
    await member_trees.for_each(source.roots.values(), partial(member_trees.bring, files, job))
    with suppress(Missing):
        return await files.run(_lay_out, files, job, source, others, received)
    for root in source.roots.values():
        with suppress(Missing):
            await files.verify(root)  # corrupt objects are fetched again
        await files.ensure(root)
    return await files.run(_lay_out, files, job, source, others, received)


def _lay_out(
    files: NodeFiles, job: LocalJob, source: _Source, others: Collection[LocalJob], received: ReceivedPieces = NOTHING
) -> tuple[Contents, list[JobWarning]]:
    places, warnings = SnapshotPlaces(job), []
    in_use = [place for other in others for place in SnapshotPlaces(other).declared]
    writer = Restore(places, files.store, job.folder.name, files.room)
    if source.of_gang is not None:
        writer = OwnRestore(places, files.store, job.folder.name, files.room)
        writer.of_gang = source.of_gang
    with ExitStack() as stack:
        trees = {rank: stack.enter_context(files.store.using(root)) for rank, root in source.roots.items()}
        contents = (
            checkpoint_contents(trees[0], job.rank)
            if source.is_checkpoint
            else contents_of(trees, job.rank, files.store, with_work_folder=not job.spec.starts_afresh)
        )
        job.act(_claim_for_job, job, contents)
        for place in places.all:
            if not _is_restored(job, place, contents):
                continue
            is_shared = any(_overlap(place, other) for other in in_use)
            job.act(partial(writer.place, only_missing=is_shared), place, contents)
            if is_shared:
                warnings.append(f"only where files were missing in {place.path}, which another job is using")
        job.act(writer.add_linked, contents)
        received.restore(contents.received)
    warnings += [f"over other files, which were moved to {aside}" for aside in sorted(writer.moved_to)]
    if contents.conflicts:
        named = job_warnings.first_of([user_path(path) for path in sorted(contents.conflicts)])
        warnings.append(f"with each rank's own version of files that differ between ranks: {named}")
    return contents, [*map(job_warnings.SNAPSHOT_RESTORED, warnings), *_complete(places, writer, contents)]


def _is_restored(job: LocalJob, place: SnapshotPlace, contents: Contents) -> bool:
    """A place that the snapshot does not cover keeps its uploaded files."""
    if job.spec.keeps_written and place.is_project:
        return contents.has_work_folder
    return place.prefix != ABOVE or contents.has_project


def _complete(places: SnapshotPlaces, writer: Restore, contents: Contents) -> list[JobWarning]:
    """A change of owner changes the ctime too, so the statuses come last."""
    _inherit_owners(places, contents)
    tied = places.job.act(writer.set_statuses, contents)
    return places.job.act(shortfalls.warnings_about, places, contents, tied)


def _inherit_owners(places: SnapshotPlaces, contents: Contents) -> None:
    """An image's entry point may change from root to the user who owns its directories."""
    if not places.job.spec.image_start or places.job.is_restricted or os.geteuid() != 0:
        return
    for path in sorted(filter(places.of, {*contents.directories, *contents.entries})):
        location = places.locate(path)
        above = os.stat(os.path.dirname(location))  # noqa: PTH116, PTH120 - bytes
        if above.st_uid and not os.lstat(location).st_uid:
            os.lchown(location, above.st_uid, above.st_gid)


def _overlap(left: SnapshotPlace, other: SnapshotPlace) -> bool:
    first, second = (Path(os.path.realpath(place.path)) for place in (left, other))
    return first.is_relative_to(second) or second.is_relative_to(first)


def _write_borrowed(job: LocalJob, contents: Contents) -> None:
    """Files of the working directory belong to rank 0 until another member changes its copy. Blocks."""
    is_first = job.rank == 0 and not contents.entries
    listing = {} if is_first else SnapshotPlaces(job).list()
    borrowed = {path: (stamp.size, stamp.mtime_ns) for path, stamp in listing.items() if path not in contents.own}
    if borrowed:
        with acting(job.user):
            (job.folder / BORROWED_FILE).write_bytes(msgpack.packb(borrowed))


def read_borrowed(job: LocalJob) -> Borrowed:
    with suppress(ValueError, TypeError), acting(job.user):
        return dict(read_manifest(job.folder / BORROWED_FILE, sys.maxsize))
    return {}


async def paths_in(files: NodeFiles, roots: Collection[str]) -> set[bytes]:
    """The paths in these trees, with their directories. Waits for nodes that are away as long as a download does.
    Raises Unavailable."""

    async def list_paths() -> set[bytes]:
        try:
            if not all(map((await files.leader.holders(list(roots))).get, roots)):
                raise Unavailable("no node has the files of one of its ranks")
            return _with_directories([await files.listed_anywhere(root) for root in roots])
        except (Unavailable, Refused, OutcomeUnknown) as error:
            raise Unavailable(str(error)) from None

    return await SLOW.retry_async(list_paths, on=Unavailable, seconds=PATIENCE_SECONDS)


def _with_directories(trees: Collection[Tree]) -> set[bytes]:
    paths = found = {entry.path.removeprefix(UNRETURNED) for tree in trees for entry in tree.entries}
    while found := set(map(parent_of, found)) - paths:
        paths |= found
    return paths


class OwnRestore(Restore):
    """Restores a gang's member from its own snapshot alone, for a job with ``restore: own``.

    The member still reads the lists of the other members' trees. That shows whether the whole gang can use this
    snapshot, and which files are not the member's to delete: the uploaded ones, for example, are only in the snapshot
    of rank 0.

    Leaves the files of other members as they are, whether they exist here or not.
    """

    of_gang: Set[bytes] = frozenset()

    def _is_restored(self, path: bytes, stamp: Stamp, contents: Contents) -> bool:
        return (path in self.of_gang and path not in contents.own) or super()._is_restored(path, stamp, contents)
