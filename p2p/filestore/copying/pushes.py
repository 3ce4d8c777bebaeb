"""Sends small trees to other nodes, in bundles that concurrent callers share. Runs on the event loop.

Each node is sent one bundle at a time. The first tree goes immediately, and later ones gather for the next bundle.
A push is tried once. If it leaves a tree out, the caller asks the node to download that tree, which copes with slow
links and reports why a tree cannot be stored.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Container, Iterable, Sequence
from typing import NamedTuple

from coordination.http.link import LinkBroken, LinkRefused
from p2p.filestore.copying.bundles import MOST_TREES, SMALL_BYTES
from p2p.filestore.storing.store import HeldTree
from p2p.system.tasks import cancel_all
from p2p.transfer.content import digest_of

log = logging.getLogger(__name__)

MOST_BYTES = 2 * SMALL_BYTES  # of the files in one bundle
RESPONSE_SECONDS = 4.0  # tunnels time out after five seconds
PAUSE_SECONDS = 30.0  # a node that was late, or has rejected a bundle, gets none for this long
GATHER_SECONDS = 0.1  # an older bundle attracts no more trees, because its node may be frozen
REMEMBERED_COPIES = 4_096


class Pushed(NamedTuple):
    """The result for one tree. Unless it `is_stored`, the node may still download it. `failure` is of the link."""

    is_stored: bool = False
    failure: str = ""
    silent_seconds: float = 0.0  # how long the node has not responded


class _Waiting(NamedTuple):
    tree: HeldTree
    since: float
    result: asyncio.Future[Pushed]


class Pushes:
    """`send` posts a bundle of these roots to a node, and returns those that the node then has. It raises LinkBroken
    and LinkRefused."""

    def __init__(
        self,
        send: Callable[[Sequence[str], str], Awaitable[Container[str]]],
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self._send = send
        self._now = now
        self._waiting: dict[str, deque[_Waiting]] = {}  # by node
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._paused_until: dict[str, float] = {}
        self._recent: OrderedDict[tuple[str, str], None] = OrderedDict()  # (root, node), the oldest first

    def push(self, tree: HeldTree, node: str) -> asyncio.Future[Pushed]:
        """Adds a small tree to the node's next bundle. Cancelling the result does not affect other callers."""
        result: asyncio.Future[Pushed] = asyncio.get_running_loop().create_future()
        now = self._now()
        if now < self._paused_until.get(node, now):
            result.set_result(Pushed())
            return result
        if node not in self._tasks:
            self._waiting[node] = deque()
            self._tasks[node] = asyncio.create_task(self._send_all(node), name=f"push-{node}")
        self._waiting[node].append(_Waiting(tree, now, result))
        self._remember(tree.root, node)
        return result

    def preference(self, root: str, node: str) -> tuple[bool, bool, bytes]:
        """A sort key for equally good targets, the best first.

        Many jobs may write the same files, so a tree goes where it went before. Otherwise it joins a bundle that is
        being gathered. The digest spreads the bundles evenly, and gives every sender of a tree the same order.
        """
        waiting = self._waiting.get(node)
        is_gathering = waiting and self._now() - waiting[0].since < GATHER_SECONDS
        return (root, node) not in self._recent, not is_gathering, digest_of(f"{root}{node}".encode())

    async def stop(self) -> None:
        for node, waiting in self._waiting.items():
            self._settle(node, waiting, Pushed())
        await cancel_all(self._tasks.values())

    def _remember(self, root: str, node: str) -> None:
        self._recent[root, node] = None
        self._recent.move_to_end((root, node))
        if len(self._recent) > REMEMBERED_COPIES:
            self._recent.popitem(last=False)

    async def _send_all(self, node: str) -> None:
        waiting = self._waiting[node]
        bundle: list[_Waiting] = []
        of_the_rest = Pushed()
        try:
            while bundle := _next_bundle(waiting):
                await self._send_bundle(node, bundle)
        except TimeoutError:
            of_the_rest = Pushed(silent_seconds=RESPONSE_SECONDS)
            self._pause(node, "no response in time")
        except LinkRefused as error:
            self._pause(node, str(error))
        finally:
            del self._tasks[node], self._waiting[node]
            self._settle(node, [*bundle, *waiting], of_the_rest)

    async def _send_bundle(self, node: str, bundle: Sequence[_Waiting]) -> None:
        roots = list(dict.fromkeys(item.tree.root for item in bundle))
        try:
            async with asyncio.timeout(RESPONSE_SECONDS):
                stored = await self._send(roots, node)
        except LinkBroken as error:
            self._settle(node, bundle, Pushed(failure=str(error)))
            return
        for item in bundle:
            self._settle(node, [item], Pushed(is_stored=item.tree.root in stored))

    def _settle(self, node: str, items: Iterable[_Waiting], pushed: Pushed) -> None:
        for item in items:
            if not pushed.is_stored:
                self._recent.pop((item.tree.root, node), None)
            if not item.result.done():
                item.result.set_result(pushed)

    def _pause(self, node: str, reason: str) -> None:
        log.info("%s is sent no bundles for %.0f s: %s", node, PAUSE_SECONDS, reason)
        self._paused_until[node] = self._now() + PAUSE_SECONDS


def _next_bundle(waiting: deque[_Waiting]) -> list[_Waiting]:
    bundle: list[_Waiting] = []
    size_bytes = 0
    while waiting and len(bundle) < MOST_TREES:
        if bundle and size_bytes + waiting[0].tree.size > MOST_BYTES:
            break
        item = waiting.popleft()
        if not item.result.done():
            bundle.append(item)
            size_bytes += item.tree.size
    return bundle
