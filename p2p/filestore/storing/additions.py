"""Adds the small trees of jobs that finish together to the store in one call, so that they share their flushes."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import NamedTuple

from p2p.filestore.storing.store import BadPart, Missing, Store
from p2p.system import disk_space
from p2p.transfer.tree import Tree


class TreeAddition(NamedTuple):
    tree: Tree
    contents: Mapping[str, bytes]  # by object id


class Additions:
    """Use on the event loop. `run` and `spawn` are those of `NodeFiles`."""

    def __init__(
        self, store: Store, run: Callable[..., Awaitable[None]], spawn: Callable[..., asyncio.Task[None]]
    ) -> None:
        self._store = store
        self._run = run
        self._spawn = spawn
        self._gathered: list[TreeAddition] = []
        self._next: asyncio.Task[None] | None = None

    async def add(self, addition: TreeAddition) -> None:
        """Adds a tree together with the others of this turn of the event loop. Raises as `Store.add_whole`."""
        self._gathered.append(addition)
        if self._next is None:
            self._next = self._spawn(self._add_gathered(), name="add-trees")
        with suppress(BadPart, Missing, OSError):  # it may be about another tree
            await asyncio.shield(self._next)
        if not self._store.has(addition.tree.root):
            await self._run(self._add_alone, addition)

    def _add_alone(self, addition: TreeAddition) -> None:
        """Blocks."""
        try:
            self._store.add_whole([addition])
        except OSError as error:
            if error.errno == errno.EDQUOT:
                disk_space.check_quota()
            raise

    async def _add_gathered(self) -> None:
        additions, self._gathered = self._gathered, []
        self._next = None
        await self._run(self._store.add_whole, additions)
