"""Asks many nodes the same at the same time, with little patience: for what each node keeps of its own, such as its
alerts and who had its GPUs.

A page that waited for a sick node would be of no use when there is one. So a node that does not answer soon is named
instead. That includes a node of an earlier release, which does not know the page.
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
    """(what `read(node, answer)` made of each answer to ``GET path``, the nodes that gave none). An answer that `read`
    cannot read is none."""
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
