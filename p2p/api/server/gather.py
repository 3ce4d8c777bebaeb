"""Queries many nodes concurrently for node-local data, such as alerts and GPU records.

The timeout is short, so that an unhealthy node cannot block the response. Nodes that fail are listed instead, including
those whose release lacks the endpoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from coordination.errors import Refused
from p2p.api.server.context import Context
from p2p.api.server.relay import ask
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable

T = TypeVar("T")

ASK_SECONDS = 1.0
AT_ONCE = 100  # each takes a socket


async def gather(
    node_context: Context, nodes: Sequence[str], path: str, read: Callable[[str, Any], T]
) -> tuple[dict[str, T], list[str]]:
    """Sends ``GET path`` to each node. Returns `read(node, body)` by node, and the nodes without a valid response."""
    room = asyncio.Semaphore(AT_ONCE)

    async def answer_of(node: str) -> list[T]:
        try:
            async with room:
                return [read(node, await ask(node_context, node, path, seconds=ASK_SECONDS))]
        except (PeerUnreachable, PeerRefused, Refused, LookupError, TypeError, AttributeError, ValueError):
            return []

    answers = dict(zip(nodes, await asyncio.gather(*map(answer_of, nodes)), strict=True))
    return {node: found[0] for node, found in answers.items() if found}, [
        n for n, found in answers.items() if not found
    ]
