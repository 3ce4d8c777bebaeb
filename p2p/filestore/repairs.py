"""Transfers the copies that the leader's survey has found missing (`p2p.loops.file_copies`). Runs on the event loop.

The leader only chooses a copy's target, which then fetches the tree from its holders.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, MutableMapping, Sequence, Set
from typing import Any

from coordination.leader.files.holders import FileHolders
from coordination.scheduling.copies import StorageNodes
from p2p.filestore.copying.queue import Alternatives, CopyResult
from p2p.filestore.fetching.priorities import Priority
from p2p.filestore.node_files import NodeFiles
from p2p.transfer.download import Unavailable

log = logging.getLogger(__name__)


class Repairs:
    """A `Carrier` for the leader `node`. `counted` returns the nodes that count as copies of a tree.
    `is_reserved` returns whether the rest of a node's room is kept for new results."""

    def __init__(
        self,
        files: NodeFiles,
        node: str,
        record: FileHolders,
        counted: Callable[[str], Set[str]],
        stats: MutableMapping[str, int],
        is_reserved: Callable[[str], bool],
    ) -> None:
        self._is_reserved = is_reserved
        self._files, self._node, self._record, self._counted, self._stats = files, node, record, counted, stats
        self.fleet = StorageNodes({})

    def holders(self, root: str) -> Set[str]:
        return self._counted(root)

    def order_among_equals(self, root: str, node: str) -> Any:
        return self._record.count(node), node

    async def send(self, root: str, node: str, alternatives: Alternatives) -> CopyResult:
        if self._is_reserved(node):
            failure = "the rest of its room is reserved for the kinds that have `keep`"
        elif node == self._node:
            failure = await self._take(root)
        else:
            failure = await self._files.give(root, node, priority=Priority.REPAIR)
        if failure:
            log.warning("%s did not accept a copy of the files %s: %s", node, root[:12], failure)
            self._stats["copies_refused"] += 1
        else:
            self._note_copies({root}, node)
        return CopyResult(node, failure)

    async def send_bundle(self, roots: Sequence[str], node: str) -> Set[str]:
        taken = set() if self._is_reserved(node) else await self._files.give_bundle(roots, node)
        self._note_copies(taken, node)
        return taken

    def _note_copies(self, roots: Set[str], node: str) -> None:
        for root in roots:
            self._record.note_copy(root, node)
        self._stats["copies_made"] += len(roots)

    async def _take(self, root: str) -> str:
        """Like `NodeFiles.give`, with this node as the destination."""
        try:
            await self._files.ensure(root, priority=Priority.REPAIR)
        except (Unavailable, OSError) as error:
            return str(error)
        return ""
