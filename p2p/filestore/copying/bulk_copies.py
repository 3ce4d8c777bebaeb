"""Copies a long backlog of trees in bundles (`p2p.filestore.copying.bundles`). Runs on the event loop.

`BulkCopies` runs on the node that plans the copies, and `BundleFetches` on the node that receives them.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence, Set

from p2p.filestore.copying.bundles import MOST_TREES
from p2p.system.tasks import cancel_all

LEAST_COPIES = 16  # a shorter backlog is copied tree by tree
MOST_AT_ONCE = 8  # bundles, each of which occupies a thread while its node downloads
RETRY_SECONDS = 10.0  # a tree may be left out of a bundle for a transient reason, such as a node failure


class BulkCopies:
    """Sends each node one bundle at a time. `give` returns the trees of a bundle that the node has afterwards.
    `on_bundle` is called with the others, which the caller must copy one by one."""

    def __init__(
        self,
        give: Callable[[Sequence[str], str], Awaitable[Set[str]]],
        on_bundle: Callable[[Set[str]], None],
    ) -> None:
        self._give, self._on_bundle = give, on_bundle
        self._waiting: dict[str, deque[str]] = {}  # by node
        self._planned: set[str] = set()
        self._sending: dict[str, Set[str]] = {}  # by node
        self._left_out: dict[str, float] = {}  # until when
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._turns = asyncio.Semaphore(MOST_AT_ONCE)

    def plan(self, targets: Mapping[str, str]) -> None:
        """Replaces the copies that have not started. `targets` maps roots to nodes, the most urgent first."""
        now = time.monotonic()
        self._left_out = {root: until for root, until in self._left_out.items() if until > now}
        sending = set[str]().union(*self._sending.values())
        roots = [root for root in targets if root not in self._left_out and root not in sending]
        if len(roots) + len(sending) < LEAST_COPIES:
            roots = []
        self._waiting, self._planned = {}, sending.union(roots)
        for root in roots:
            self._waiting.setdefault(targets[root], deque()).append(root)
        for node in self._waiting:  # in order of urgency, because only MOST_AT_ONCE of them start immediately
            if node not in self._tasks:
                self._tasks[node] = asyncio.create_task(self._send(node), name=f"bundles-{node}")

    def __contains__(self, root: str) -> bool:
        """Whether the tree is in a bundle, or waits for one."""
        return root in self._planned

    async def _send(self, node: str) -> None:
        try:
            while waiting := self._waiting.get(node):
                roots = [waiting.popleft() for _ in range(min(len(waiting), MOST_TREES))]
                self._sending[node] = set(roots)
                async with self._turns:
                    taken = await self._give(roots, node)
                left_out = self._sending.pop(node) - taken
                self._planned.difference_update(roots)
                self._left_out |= dict.fromkeys(left_out, time.monotonic() + RETRY_SECONDS)
                self._on_bundle(left_out)
        finally:
            self._sending.pop(node, None)
            del self._tasks[node]

    async def stop(self) -> None:
        await cancel_all(self._tasks.values())
        self._waiting, self._planned, self._left_out, self._tasks = {}, set(), {}, {}


class BundleFetches:
    """The bundles that this node is fetching. A fetch continues when its caller stops waiting."""

    def __init__(self, fetch: Callable[[Collection[str]], Awaitable[None]]) -> None:
        self._fetch = fetch
        self._tasks: dict[frozenset[str], asyncio.Task[None]] = {}

    async def wait(self, roots: Collection[str], seconds: float) -> bool:
        """Starts or joins the fetch of these trees, and returns whether it finished in time."""
        key = frozenset(roots)
        if key not in self._tasks:
            self._tasks[key] = asyncio.create_task(self._run(key), name="bundle")
        done, _ = await asyncio.wait([self._tasks[key]], timeout=seconds)
        return bool(done)

    async def _run(self, roots: frozenset[str]) -> None:
        try:
            await self._fetch(roots)
        finally:
            del self._tasks[roots]

    async def stop(self) -> None:
        await cancel_all(self._tasks.values())
