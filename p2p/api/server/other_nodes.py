"""Reads from other nodes for a request that any node serves: from many concurrently, or from the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from coordination.errors import Refused
from p2p.api.server.context import Context
from p2p.api.server.relay import ask
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable
from p2p.cluster.refused_nodes import UNTRUSTED

T = TypeVar("T")

ASK_SECONDS = 1.0  # short, so that an unhealthy node cannot block the response
AT_ONCE = 100  # each takes a socket
LOOK_UP_SECONDS = 2.0


async def gather(
    node_context: Context, nodes: Sequence[str], path: str, read: Callable[[str, Any], T], *, shape: Any = Any
) -> tuple[dict[str, T], list[str]]:
    """Sends ``GET path`` to each node. Returns `read(node, body)` by node, and the nodes without a valid response.
    `shape`: see `ask`."""
    room = asyncio.Semaphore(AT_ONCE)

    async def answer_of(node: str) -> list[T]:
        try:
            async with room:
                return [read(node, await ask(node_context, node, path, seconds=ASK_SECONDS, shape=shape))]
        except (PeerUnreachable, PeerRefused, Refused, LookupError, TypeError, AttributeError, ValueError):
            return []

    answers = dict(zip(nodes, await asyncio.gather(*map(answer_of, nodes)), strict=True))
    return {node: found[0] for node, found in answers.items() if found}, [
        n for n, found in answers.items() if not found
    ]


async def from_leader(node_context: Context, path: str) -> dict[str, Any] | None:
    """Return the leader's response, or None if the caller should read the local copy: this node leads, or no leader
    responds. Raises PeerRefused if the leader responds with 404, and Refused (503) if there is no local copy."""
    if node_context.dispatcher.leads:
        return None
    leader = node_context.leadership.leader
    if leader.address is not None and leader.node != node_context.settings.node_id:
        try:
            return dict(await node_context.peers.call("GET", leader.address, path, seconds=LOOK_UP_SECONDS))
        except PeerRefused as error:
            if error.status == 404:
                raise
            if error.field == UNTRUSTED:
                raise Refused(error.status, error.detail, field=error.field) from None
        except PeerUnreachable:
            pass
    if not node_context.has_copy():
        raise Refused(503, "there is no leader now, and this node has no copy of the queue")
    return None
