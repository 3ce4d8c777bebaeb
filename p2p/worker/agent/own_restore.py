"""Restores a gang's member from its own snapshot alone, for a job with ``restore: own``.

The member still reads the lists of the other members' trees. That shows whether the whole gang can use this snapshot,
and which files are not the member's to delete: the uploaded ones, for example, are only in the snapshot of rank 0.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Set

from coordination.errors import OutcomeUnknown, Refused
from p2p.filestore.fetches import AGAIN_SECONDS, PATIENCE_SECONDS
from p2p.filestore.node_files import NodeFiles
from p2p.transfer.download import Unavailable
from p2p.transfer.tree import Tree
from p2p.worker.folder_scan import Stamp
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.restore import Contents, Restore


async def paths_in(files: NodeFiles, roots: Collection[str]) -> set[bytes]:
    """The paths in these trees, with their directories. Waits for nodes that are away as long as a download does.
    Raises Unavailable."""
    until = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            if not all(map((await files.leader.holders(list(roots))).get, roots)):
                raise Unavailable("no node has the files of one of its ranks")
            return _with_directories([await files.listed_anywhere(root) for root in roots])
        except (Unavailable, Refused, OutcomeUnknown) as error:
            if time.monotonic() >= until:
                raise Unavailable(str(error)) from None
        await asyncio.sleep(AGAIN_SECONDS)


def _with_directories(trees: Collection[Tree]) -> set[bytes]:
    paths = found = {entry.path for tree in trees for entry in tree.entries}
    while found := set(map(parent_of, found)) - paths:
        paths |= found
    return paths


class OwnRestore(Restore):
    """Leaves the files of other members as they are, whether they exist here or not."""

    of_gang: Set[bytes] = frozenset()

    def _is_restored(self, path: bytes, stamp: Stamp, contents: Contents) -> bool:
        return (path in self.of_gang and path not in contents.own) or super()._is_restored(path, stamp, contents)
