"""Deletes unneeded trees from all nodes immediately. Runs on the event loop.

Waiting for each node's retention policy could fill the disks: saving 200 MB every ten seconds writes 70 GB an hour.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Protocol, TypeVar

from coordination.errors import OutcomeUnknown, Refused
from coordination.http.link import Address, Link, LinkBroken, LinkRefused
from p2p.filestore.freeing.cleaner import ASK_AT_ONCE
from p2p.filestore.storing.store import HeldTree, Store

# A sweep runs after this many deleted bytes and for at most this share of the time.
# A node that lacks space sweeps immediately (`StoreCleaner.make_room`).
SWEEP_BYTES, SWEEP_SHARE = 2 << 30, 0.02
DROP_AT_ONCE = 100  # the most roots that a node accepts in a request line
T = TypeVar("T")


class OldTreeFiles(Protocol):
    """The part of `NodeFiles` that this module uses."""

    store: Store

    def on_change(self) -> None: ...
    async def run(self, work: Callable[..., T], *arguments: Any) -> T: ...
    async def holders_of_any(self, roots: Sequence[str]) -> list[str]: ...
    def addresses(self, nodes: Iterable[str]) -> list[Address]: ...


class OldTrees:
    def __init__(
        self,
        files: OldTreeFiles,
        needed: Callable[[Sequence[str]], Awaitable[set[str]]],
        is_in_use: Callable[[str], bool],
    ) -> None:
        """`needed` queries the leader for the trees that are still needed."""
        self._files, self._needed = files, needed
        self._unswept = 0  # bytes of trees that were deleted since the last sweep
        self._sweep_at = -math.inf  # monotonic
        self.is_in_use = is_in_use  # see `JobUse`

    async def discard(self, roots: Collection[str], nodes: Iterable[str] = ()) -> set[str]:
        """Deletes these trees on all known holders and `nodes`, and returns those that may still be needed.

        An unreachable node deletes its copy later by retention.
        """
        try:
            needed = await self._needed(list(roots)) if roots else set()
        except (Refused, OutcomeUnknown):
            return set(roots)
        needed |= set(filter(self.is_in_use, roots))
        if unneeded := sorted(set(roots) - needed):
            holders = await self._files.holders_of_any(unneeded)
            await self.drop(unneeded)
            for address in self._files.addresses([*nodes, *holders]):
                with suppress(LinkBroken, LinkRefused):
                    await self._files.run(_ask_to_drop, address, unneeded)
        return needed

    async def drop(self, roots: Collection[str]) -> list[str]:
        """Deletes the copies here of those trees that nothing needs, and returns their roots."""
        store = self._files.store
        here = [held for held in map(store.find, roots) if held is not None and not self.is_in_use(held.root)]
        try:
            needed = await self._needed([held.root for held in here]) if here else set()
        except (Refused, OutcomeUnknown):
            return []  # there is no leader
        unneeded = [held for held in here if held.root not in needed and not self.is_in_use(held.root)]
        if not unneeded:
            return []
        dropped = await self._files.run(_drop_unused, store, unneeded)
        self._files.on_change()
        self._unswept += sum(held.data_bytes for held in dropped)
        if self._unswept >= SWEEP_BYTES and (began := time.monotonic()) >= self._sweep_at:
            self._unswept = 0
            await self._files.run(store.sweep)
            self._sweep_at = began + (time.monotonic() - began) / SWEEP_SHARE
        return [held.root for held in dropped]

    async def free(self, roots: Collection[str]) -> tuple[int, bool]:
        """Deletes unneeded local copies and frees their space. Returns the bytes, and whether none had to be
        skipped."""
        store = self._files.store
        here = [
            held for held in map(store.find, set(roots)) if held is not None and not store.cached.has_root(held.root)
        ]
        dropped, complete = 0, True
        for at in range(0, len(here), ASK_AT_ONCE):
            some = here[at : at + ASK_AT_ONCE]
            try:
                needed = await self._needed([held.root for held in some])
            except (Refused, OutcomeUnknown):
                complete = False
                break
            for root, used_at in ((held.root, held.used_at) for held in some if held.root not in needed):
                if not self.is_in_use(root) and await self._files.run(partial(store.drop, root, unused_since=used_at)):
                    dropped += 1
                elif store.has(root):
                    complete = False
        if not dropped:
            return 0, complete
        before = store.used_bytes
        after = await self._files.run(store.sweep)
        self._files.on_change()
        return max(before - after, 0), complete


def _drop_unused(store: Store, trees: Iterable[HeldTree]) -> list[HeldTree]:
    return [held for held in trees if store.drop(held.root, unused_since=held.used_at)]


def _ask_to_drop(address: Address, roots: Sequence[str]) -> None:
    with closing(Link(address)) as link:
        try:
            for at in range(0, len(roots), DROP_AT_ONCE):
                link.post(f"/trees/drop?roots={','.join(roots[at : at + DROP_AT_ONCE])}")
        except LinkRefused:  # an untrusted node may drop only one tree at a time
            for root in roots:
                with suppress(LinkRefused):
                    link.post(f"/trees/{root}/drop")
