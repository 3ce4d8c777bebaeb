"""Finds the account at the other end of a connection from this machine, without blocking the event loop."""

from __future__ import annotations

import asyncio
from typing import Any

from coordination.http.socket_owner import ask_kernel, read_proc_net


async def owner_of(peer: Any, ours: Any) -> int | None:
    """The uid that holds the peer's end open, or None. Only the fallback needs a thread, so the status pages respond
    even if a hung disk occupies all threads."""
    found = ask_kernel(peer, ours) or await asyncio.to_thread(read_proc_net, peer, ours)
    return found.owner if found else None
