"""Fetches thousands of trees for one job, such as the versions of a window. Runs on the event loop.

The trees are handled in pages. The small ones of a page arrive in one bundle. The others are downloaded one by one, and
share one question to the leader about their holders.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Protocol, TypeVar

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.files.holders import ARCHIVE
from p2p.filestore.copying.bundles import MOST_TREES
from p2p.filestore.leader_files import LeaderFiles
from p2p.filestore.peer_addresses import PeerAddresses
from p2p.filestore.storing.store import Store
from p2p.system.tasks import cancel_all
from p2p.transfer.download import Unavailable

PAGES_AT_ONCE = 2
DOWNLOADS_PER_PAGE = 8  # at the same time; together they leave half of the node's download threads to other jobs
T = TypeVar("T")


class ManyTreeFiles(Protocol):
    """The part of `NodeFiles` that this module uses."""

    node: str
    store: Store
    leader: LeaderFiles
    peers: PeerAddresses

    async def ensure(self, root: str, *, hints: Collection[str] = ()) -> None: ...
    async def give_bundle(self, roots: Sequence[str], node: str) -> set[str]: ...


class NotFetched(Exception):
    """The tree `root` cannot be fetched. The message says why."""

    def __init__(self, root: str, reason: str) -> None:
        super().__init__(reason)
        self.root = root


async def ensure_all(files: ManyTreeFiles, roots: Sequence[str]) -> None:
    """Waits until this node has all of these trees. Raises NotFetched for the first one that fails."""
    pages = [roots[at : at + MOST_TREES] for at in range(0, len(roots), MOST_TREES)]
    await _for_each(pages, lambda page: _ensure_page(files, page), at_once=PAGES_AT_ONCE)


async def _ensure_page(files: ManyTreeFiles, roots: Sequence[str]) -> None:
    lacking = [root for root in roots if not files.store.has(root)]
    if lacking and not files.peers.is_untrusted:  # bundles are closed to such a node
        stored = await files.give_bundle(lacking, files.node)
        lacking = [root for root in lacking if root not in stored]
    holders: dict[str, list[str]] = {}
    with suppress(Refused, OutcomeUnknown):  # each download then tries all nodes
        holders = await files.leader.holders(lacking) if lacking else {}

    async def download(root: str) -> None:
        try:
            await files.ensure(root, hints=[node for node in holders.get(root, ()) if node != ARCHIVE])
        except (Unavailable, OSError) as error:
            raise NotFetched(root, str(error)) from None

    await _for_each(lacking, download, at_once=DOWNLOADS_PER_PAGE)


async def _for_each(items: Iterable[T], work: Callable[[T], Awaitable[None]], *, at_once: int) -> None:
    """Stops at the first error."""
    waiting = iter(items)

    async def take_turns() -> None:
        for item in waiting:
            await work(item)

    tasks = [asyncio.create_task(take_turns(), name="many-trees") for _ in range(at_once)]
    try:
        await asyncio.gather(*tasks)
    finally:
        await cancel_all(tasks)
