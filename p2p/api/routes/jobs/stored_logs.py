"""Finds and opens the stored copy of an attempt's logs and curves, for readers that cannot get them from its node."""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar
from urllib.parse import quote

from coordination.errors import Refused
from coordination.queue.tables.logs import EMPTY, StoredLog
from p2p.api.server.context import Context
from p2p.api.server.errors import ProblemError
from p2p.api.server.other_nodes import from_leader
from p2p.filestore.fetching.tree_reader import TreeReader
from p2p.filestore.storing.store import Missing
from p2p.runner.stream import CapturedStream
from p2p.system import temporary
from p2p.system.ids import NodeId
from p2p.transfer.download import Unavailable
from p2p.worker.logs.log_trees import EmptyAttempt, StoredAttempt, written_in

T = TypeVar("T")

COPY_FROM = "this is a copy from "


async def recorded_here(node_context: Context, job: str, attempt: int) -> list[StoredLog]:
    """The copies of an attempt by rank, as this node's copy of the queue has them."""
    return await node_context.dispatcher.ask(lambda reader: reader.files.logs_of(job, attempt))


async def recorded(node_context: Context, job: str, attempt: int) -> list[StoredLog]:
    """The copies of an attempt by rank, from the leader if there is one. Raises Refused (503)."""
    response = await from_leader(node_context, f"/peer/logs/{quote(job, safe='')}/{attempt}")
    if response is None:
        return await recorded_here(node_context, job, attempt)
    return [StoredLog(*row) for row in response["logs"]]


async def find(node_context: Context, job: str, attempt: int, node: str | None) -> StoredLog | None:
    """The copy of what an attempt wrote on `node`; by default, that of its first member. Raises Refused (503)."""
    copies = await recorded(node_context, job, attempt)
    return next((copy for copy in copies if (copy.worker == node if node is not None else copy.rank == 0)), None)


def is_away(node_context: Context, node: str) -> bool:
    """Whether a node is dead, has left or is unknown, so that contacting it would only waste time."""
    member = node_context.cluster.gossip.member(NodeId(node))
    return member is None or not member.state.here


async def longer_copy(node_context: Context, job: str, attempt: int, names: tuple[str, ...]) -> StoredLog | None:
    """Returns the stored copy of a finished local attempt, if a power cut left less of these files in its folder."""
    folder = node_context.attempt_folder(job, attempt)
    written = await asyncio.to_thread(written_in, str(folder))
    if any(file.mtime_ns / 1e9 >= node_context.started_at for file in written):
        return None
    with suppress(Refused, ProblemError):
        if copy := await find(node_context, job, attempt, node_context.settings.node_id):
            stored = await open_copy(node_context, job, copy)
            local = await asyncio.to_thread(
                lambda: {name: CapturedStream(str(folder / name)).look().size for name in names}
            )
            if any(stored.stream(name).look().size > size for name, size in local.items()):
                return copy
    return None


def why_none(*, cut_off: bool = False) -> str:
    """Why the queue has no copy of what an attempt has written. `cut_off` means that the attempt was running when its
    node was last seen."""
    if cut_off:
        return "no copy was stored before contact with that node was lost"
    return "no copy is stored on another node"


async def open_copy(node_context: Context, job: str, copy: StoredLog) -> StoredAttempt:
    """Raises Problem (503) if no node provides the tree."""
    if copy.root == EMPTY:
        return EmptyAttempt()
    files = node_context.files
    nodes = [] if files.store.has(copy.root) else await files.holders(copy.root)
    # The leader may not know of a new copy yet. The attempt's own node has probably failed to respond already.
    sources = files.addresses(sorted([*nodes, *files.others()], key=lambda node: node == copy.worker))

    def opened() -> StoredAttempt:
        reader = TreeReader(copy.root, files.store, sources + files.archive_addresses())
        return StoredAttempt(reader.tree, job, copy.attempt, reader.content)

    return await reading(opened)


async def reading(read: Callable[[], T]) -> T:
    """Runs a function that reads a stored copy. Raises Problem (503)."""
    try:
        return await asyncio.to_thread(read)
    except (Unavailable, Missing) as error:
        raise ProblemError(503, f"the stored copy cannot be read now: {error}", field="attempt") from None


async def read_restored(
    node_context: Context, job: str, copy: StoredLog, names: tuple[str, ...], read: Callable[[Path], T]
) -> T:
    """Calls `read` with a temporary folder that has these files of the attempt. Raises Problem (503)."""
    stored = await open_copy(node_context, job, copy)

    def restored() -> T:
        with tempfile.TemporaryDirectory(prefix="p2p-logs-", dir=temporary.folder()) as folder:
            stored.restore(Path(folder), names)
            return read(Path(folder))

    return await reading(restored)


def reach(copy: StoredLog) -> str:
    """A warning for a copy that was made while the attempt ran."""
    at = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(copy.at_ms / 1000))
    return f"{COPY_FROM}{at}; later values from {copy.worker} may be missing"
