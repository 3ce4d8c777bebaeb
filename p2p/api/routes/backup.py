"""``/admin/backup``, the copy of the queue that ``p2pctl cluster backup`` downloads, and ``/admin/archive``."""

from __future__ import annotations

import asyncio
import secrets
from pathlib import Path
from typing import Annotated

from aiohttp import web
from typing_extensions import TypedDict

from coordination.responses import At, says
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import ADMIN, VIEWER, Policy, Routes
from p2p.filestore.backup.queue_copy import QueueCopy, copy_queue
from p2p.filestore.node_files import NodeFiles
from p2p.loops.archive import ArchiveStatus
from p2p.raft.recovery import state_path
from p2p.raft.storage.room import is_full
from p2p.transfer.durable import delete

routes = Routes()


class QueueBackup(TypedDict):
    """A consistent copy of the queue."""

    cluster: Annotated[str, says("the cluster's id")]
    applied: Annotated[int, says("the journal index of the copy")]
    taken_at: At
    root: Annotated[str, says("the tree that holds the copy, under /trees")]
    archive: Annotated[str | None, says("the location that the cluster archives to, if any")]


@routes.post("/admin/backup", Policy(ADMIN, awaits_deposed=True))
@operation("copyQueue", body=Nothing, problems=(507,))
async def backup(request: web.Request, body: Nothing) -> Json[QueueBackup]:
    """Copies the queue, with every acknowledged write, into a tree on the leader. The tree expires like any unused
    one."""
    node = context(request)
    node.dispatcher.check_leads()
    await node.read_index()
    try:
        copy = await asyncio.to_thread(_store_copy, node.files, node.settings.data_dir)
    except OSError as error:
        if not is_full(error):
            raise
        raise ProblemError(507, f"the leader has no free space for a copy of the queue: {error.strerror}") from None
    root = copy.files.tree.root
    node.dispatcher.files.note_copy(root, node.settings.node_id)
    node.files.on_change()
    cluster, url = node.cluster.cluster, node.files.archive.name if node.files.archive else None
    found = QueueBackup(cluster=cluster, applied=copy.applied, taken_at=copy.taken_at, root=root, archive=url)
    return answer(request, found)


@routes.get("/admin/archive", Policy(VIEWER, awaits_deposed=True))
@operation("getArchive")
async def archive(request: web.Request) -> Json[ArchiveStatus]:
    """Returns the state of the continuous backup at `archive.url`, as the leader sees it."""
    node = context(request)
    node.dispatcher.check_leads()
    off: ArchiveStatus = {"url": None, "behind_seconds": None, "missing": 0, "error": None}
    return answer(request, node.archive_status() if node.archive_status else off)


def _store_copy(files: NodeFiles, data_dir: Path) -> QueueCopy:
    """Blocks. The store's own limit is not checked, so that a cluster with full stores can still be backed up."""
    folder = files.store.folder / "staging" / f"queue-{secrets.token_hex(8)}"
    folder.parent.mkdir(mode=0o700, exist_ok=True)
    try:
        copy = copy_queue(state_path(data_dir), folder)
        files.store.add(copy.files.tree, copy.files.files, link=True)
    finally:
        delete(folder)
    return copy
