"""Reads from the leader for a request that any node serves, with this node's copy of the queue as the fallback."""

from __future__ import annotations

from typing import Any

from coordination.errors import Refused
from p2p.api.server.context import Context
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable

LOOK_UP_SECONDS = 2.0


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
        except PeerUnreachable:
            pass
    if not node_context.has_copy():
        raise Refused(503, "there is no leader now, and this node has no copy of the queue")
    return None
