"""Gets the trees of a snapshot onto this node, without downloading what the previous attempt has left here.

The folder of that attempt has files that the store may lack: those that a gang's member got from the other members,
and those of a snapshot that the node has given up. Their parts are verified like downloaded ones.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from p2p.filestore.node_files import NodeFiles
from p2p.system.job_user import acting
from p2p.system.tasks import cancel_all
from p2p.transfer.content import read_sparse
from p2p.transfer.download import Unavailable
from p2p.transfer.incoming import BadPart
from p2p.transfer.tree import Tree
from p2p.worker.attempt.allocations import attempt_folder
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.snapshots.places import UNRETURNED, SnapshotPlaces

AT_ONCE = 8  # trees
LEAST_BYTES = 1 << 20  # a smaller file is downloaded


async def for_each(roots: Iterable[str], work: Callable[[str], Awaitable[None]]) -> None:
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


async def bring(files: NodeFiles, job: LocalJob, root: str) -> None:
    """Like `NodeFiles.ensure`, for a tree of the snapshot from which `job` starts."""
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
