"""Verifies the local trees that may be evicted under disk pressure, because the archive has them. Blocks."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterator

from coordination.space.node_plan import idle_trees
from p2p.filestore.backup.archive import BackupArchive, BadObject, chunk_key, tree_key
from p2p.filestore.backup.bucket import BucketError
from p2p.filestore.backup.parallel import in_parallel
from p2p.filestore.storing.store import HeldTree, Missing, Store
from p2p.transfer.parts import FileChunk, Parts

log = logging.getLogger(__name__)

RESPONSE_SECONDS = 30.0  # arriving files wait meanwhile, and a driver may retry for minutes
ASK_AT_ONCE = 1_000


def evictable(
    store: Store, archive: BackupArchive, archived: Callable[[Collection[str]], set[str]]
) -> Iterator[HeldTree]:
    """Yield trees, least recently used first. `archived` asks the leader which roots the newest manifest names.

    The local copy may be the last one. So each tree is first read back from the archive, and repaired there."""
    idle = idle_trees(((held, (store.folders / held.root).exists()) for held in store.held()), time.time())
    for at in range(0, len(idle), ASK_AT_ONCE):
        page = idle[at : at + ASK_AT_ONCE]
        roots = archived([held.root for held in page])
        for held in (held for held in page if held.root in roots):
            try:
                _verify(store, archive, held.root)
            except (BucketError, TimeoutError) as error:
                log.warning("nothing is evicted while the archive is unavailable: %s", str(error) or "no response")
                return
            except (Missing, OSError) as error:
                log.warning("files %s are not evicted: %s", held.root[:12], error)
            else:
                yield held


def _verify(store: Store, archive: BackupArchive, root: str) -> None:
    def verify_part(part: FileChunk) -> None:
        try:
            archive.chunk(part.digest)
        except BadObject as error:
            if (data := store.read_part(part)) is None:
                raise Missing(f"{error}, and the local copy is damaged") from None
            log.warning("repairing the archive: %s", error)
            archive.bucket.put(chunk_key(part.digest), data)

    def verify_list(raw: bytes) -> None:
        if archive.bucket.get(tree_key(root)) != raw:
            archive.bucket.put(tree_key(root), raw)

    tree = store.tree(root)
    parts = Parts(tree)
    list(in_parallel(verify_part, (parts[number] for number in range(len(parts))), seconds=RESPONSE_SECONDS))
    list(in_parallel(verify_list, [tree.raw], seconds=RESPONSE_SECONDS))
