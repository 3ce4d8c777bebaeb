"""Chooses the snapshot from which an attempt starts, and gets its trees onto this node.

**An attempt starts from the first of the job's snapshots that it can download, and all members of a gang start from
the same one.** A member that fell back to an older snapshot alone would train with a state that the others have left
behind. So it fails to start instead, if the other members may have got the newer one.

The leader sends the snapshots with the claim, in the order in which to try them. `SnapshotTable.to_restore` in
`coordination.queue.tables.snapshots` chooses them, and chooses none if a failed job has nothing to continue from.
`JobSnapshots.restore` calls `restore`:

1. For each snapshot, `p2p.filestore.fetching.fetches` downloads the trees, and `p2p.snapshots.restore` writes their
   files. If a tree is damaged, or its download makes no progress for a minute, it tries the next snapshot, and the job
   gets a warning. The job's saved checkpoints come after its snapshots.
2. If no snapshot can be restored, the attempt starts from the beginning. A component that continues an earlier run
   starts from the files of that run instead (`p2p.snapshots.continuing`).

If an attempt has failed with its restored files before it changed any, the leader may have it repeated once with
`starts_afresh`. That attempt gets only the snapshot's output and checkpoint directories, and not its working directory.

`JobSnapshots.restore` then adds the arguments of `resume_with`, and `same_path` keeps absolute paths in checkpoints
valid.
"""

from __future__ import annotations

import asyncio
import logging
import os
import stat
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from coordination import job_warnings
from coordination.errors import OutcomeUnknown, Refused
from coordination.job_warnings import JobWarning
from coordination.jobs.values.output_paths import WHOLE_DIRECTORY
from coordination.leader.files.lost import LOST
from coordination.retries import SLOW
from p2p.filestore.fetching.fetches import PATIENCE_SECONDS
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Missing
from p2p.snapshots import continuing
from p2p.snapshots.listing.places import UNRETURNED, SnapshotPlaces
from p2p.snapshots.names import parent_of
from p2p.snapshots.received import NOTHING, ReceivedPieces
from p2p.snapshots.restore import RestoreSource, lay_out, note_given, read_back, write_borrowed
from p2p.snapshots.restored import Contents
from p2p.system.job_user import acting
from p2p.system.tasks import cancel_all
from p2p.transfer.content import read_sparse
from p2p.transfer.download import Unavailable
from p2p.transfer.incoming import BadPart
from p2p.transfer.tree import BadTree, Tree
from p2p.worker.attempt.allocations import attempt_folder
from p2p.worker.attempt.local_job import LocalJob

log = logging.getLogger(__name__)

AT_ONCE = 8  # trees
LEAST_BYTES = 1 << 20  # a smaller file is downloaded


async def restore(
    files: NodeFiles, job: LocalJob, others: Collection[LocalJob], received: ReceivedPieces = NOTHING
) -> tuple[Contents, list[JobWarning]]:
    """Returns what was restored, and the warnings about it. `others` are the jobs that run on this node.
    Raises OSError, and Unavailable if a gang's members could differ. The attempt then fails with `files_missing`."""
    contents, warnings, sources = Contents(), list[JobWarning](), list(_sources(job))
    if not job.spec.working_dir:  # otherwise they exist
        await files.run(_make_folders, job)
    if WHOLE_DIRECTORY in job.spec.output_paths:
        await files.run(job.act, note_given, job)
    for n, source in enumerate(sources):
        own = None
        try:
            if n:
                await _check_not_lost(files, source)
            if job.nodes > 1 and job.spec.restore == "own" and not source.is_checkpoint:
                own = await _own_part(files, job, source)
            contents, warnings = await _fetch_and_lay_out(files, job, own or source, others, received)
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
        await files.run(job.act, read_back, job, contents)
    if job.nodes > 1:
        await files.run(write_borrowed, job, contents)
    return contents, warnings


def _sources(job: LocalJob) -> Iterator[RestoreSource]:
    for snapshot in job.spec.snapshots:
        yield RestoreSource({member["rank"]: member["root"] for member in snapshot["members"]})
    for saved in job.spec.checkpoints:
        yield RestoreSource({0: saved["root"]}, is_checkpoint=True)


async def _own_part(files: NodeFiles, job: LocalJob, source: RestoreSource) -> RestoreSource:
    """For a job with ``restore: own``, whose members each download only their own tree. Raises Unavailable."""
    of_gang = await paths_in(files, source.roots.values())
    return RestoreSource({rank: root for rank, root in source.roots.items() if rank == job.rank}, of_gang=of_gang)


async def _continue(
    files: NodeFiles, job: LocalJob, received: ReceivedPieces, warnings: list[JobWarning]
) -> tuple[Contents, list[JobWarning]]:
    """`warnings` are those so far. Raises Unavailable, as for an input, because the other copies continue."""
    earlier = await files.run(continuing.earlier_of, job)
    if earlier is None:
        return Contents(), warnings
    await files.run(files.store.check_all, earlier.roots.values())
    await for_each_tree(earlier.roots.values(), files.ensure)
    try:
        contents, more = await files.run(continuing.lay_out_earlier, files.store, job, earlier, received)
    except BadTree as error:
        return Contents(), [job_warnings.CHECKPOINT_LOST(f"because {error}", attempt=job.attempt)]
    return contents, [*warnings, *more]


def _make_folders(job: LocalJob) -> None:
    job.make_folder()
    if job.cwd == job.work:
        with acting(job.user):
            job.work.mkdir(exist_ok=True)


async def _check_not_lost(files: NodeFiles, source: RestoreSource) -> None:
    """The snapshots of a lost site are all gone, and the job has waited for their nodes once. Raises Unavailable."""
    for root in source.roots.values():
        if not files.store.has(root) and (absence := await files.absence(root)) is not None and absence.state == LOST:
            raise Unavailable(absence.about(root))


async def _is_held(files: NodeFiles, source: RestoreSource) -> bool:
    """Whether the leader knows a node for each tree. Then this member must not fall back to an older snapshot."""
    holders = await files.leader.holders(list(source.roots.values()))
    return all(holders.get(root) for root in source.roots.values())


async def _fetch_and_lay_out(
    files: NodeFiles,
    job: LocalJob,
    source: RestoreSource,
    others: Collection[LocalJob],
    received: ReceivedPieces = NOTHING,
) -> tuple[Contents, list[JobWarning]]:
    await for_each_tree(source.roots.values(), partial(bring_tree, files, job))
    with suppress(Missing):
        return await files.run(lay_out, files.store, files.room, job, source, others, received)
    for root in source.roots.values():
        with suppress(Missing):
            await files.verify(root)  # corrupt objects are fetched again
        await files.ensure(root)
    return await files.run(lay_out, files.store, files.room, job, source, others, received)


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


# -- downloading the trees ---------------------------------------------------------------------------------------------


async def for_each_tree(roots: Iterable[str], work: Callable[[str], Awaitable[None]]) -> None:
    """Works on several trees at the same time, because they come from different nodes. Stops at the first error."""
    turns = asyncio.Semaphore(AT_ONCE)

    async def work_in_turn(root: str) -> None:
        async with turns:
            await work(root)

    tasks = [asyncio.create_task(work_in_turn(root), name=f"restore-{root[:12]}") for root in dict.fromkeys(roots)]
    try:
        await asyncio.gather(*tasks)
    finally:
        await cancel_all(tasks)


async def bring_tree(files: NodeFiles, job: LocalJob, root: str) -> None:
    """Gets a tree of the snapshot onto this node, without downloading what the previous attempt has left here.

    The folder of that attempt has files that the store may lack: those that a gang's member got from the other members,
    and those of a snapshot that the node has given up. Their parts are verified like downloaded ones.
    """
    earlier = attempt_folder(job.folder.parent, job.id, job.attempt - 1)
    if not files.store.has(root) and await files.run(earlier.is_dir):
        with suppress(Unavailable, OSError):  # the download waits for nodes that are away, and reports any problem
            tree, data_bytes = await files.listed_anywhere(root), await files.data_bytes_of(root)
            await files.run(_take_files, files, job, tree, data_bytes, earlier)
    await files.ensure(root)


def _take_files(files: NodeFiles, job: LocalJob, tree: Tree, data_bytes: int, earlier: Path) -> None:
    places = SnapshotPlaces(job)
    large = [entry for entry in tree.entries if entry.is_file and entry.size >= LEAST_BYTES]
    large = [entry._replace(path=entry.path.removeprefix(UNRETURNED)) for entry in large]
    large = [entry for entry in large if places.of(entry.path)]
    if not large:
        return
    arrival = files.store.receive(tree)
    arrival.data_bytes = data_bytes
    arrival.reserve(files.make_room)
    for entry in large:
        path = Path(os.fsdecode(places.locate(entry.path)))
        path = earlier / path.relative_to(job.folder) if path.is_relative_to(job.folder) else path
        with suppress(OSError, BadPart), _opened(path, entry.size, job) as handle:
            for number in filter(arrival.is_missing, arrival.parts.to_copy([entry.object])):
                part = arrival.parts[number]
                arrival.write(number, read_sparse(handle, part.length, part.offset))


@contextmanager
def _opened(path: Path, size: int, job: LocalJob) -> Iterator[int]:
    """The job controls the path, so nothing but a regular file is opened for reading. Raises OSError."""
    with ExitStack() as stack:
        with acting(job.user):
            stack.callback(os.close, found := os.open(path, os.O_PATH | os.O_NOFOLLOW))
            status = os.fstat(found)
            if not stat.S_ISREG(status.st_mode) or status.st_size != size:
                raise FileNotFoundError(path)
            stack.callback(os.close, handle := os.open(f"/proc/self/fd/{found}", os.O_RDONLY))
        yield handle
