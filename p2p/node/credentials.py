"""Connects the access records and the cluster token to the parts of a node that communicate with other nodes."""

from __future__ import annotations

import asyncio

from p2p.access import cluster_token, sealed_tokens, untrusted
from p2p.cluster import lock_out
from p2p.loops.token_watch import TokenWatchLoop
from p2p.node.parts import NodeParts, log


def enforce_lock_out(node: NodeParts) -> None:
    """Keeps removed nodes out."""

    def apply() -> None:
        node.cluster.set_removed(node.access.all(lock_out.KIND))
        node.cluster.gossip.dismiss(untrusted.ended(node.access))
        if node.tls is not None:
            node.tls.locked_out = node.cluster.lock_out.certificates

    node.access.subscribe(apply)
    apply()
    node.cluster.refresh()


def on_rotated(node: NodeParts, address: str) -> None:
    """The peer at this address has rejected the token as rotated."""
    if isinstance(watch := node.loops.get(TokenWatchLoop.name), TokenWatchLoop):
        watch.on_rotated(address)


def on_removed(node: NodeParts) -> None:
    """A peer has reported that this node is locked out or released."""
    if node.settings.untrusted and node.settings.pool is not None:
        node.shutdown.on_released()


async def follow_rotations(node: NodeParts) -> None:
    """Makes every part that sends the cluster token use the current one, starting with that of the last run."""
    token, configured = node.token, node.token.current
    if configured is None:
        return

    def use() -> None:
        for part in (node.peers, node.cluster.gossip, node.cluster.links, node.cluster.tunnel, node.files.peers):
            part.use_token(token.current)

    def follow() -> None:
        token.follow(node.access.get(cluster_token.KIND, cluster_token.NAME))

    token.on_change.append(use)
    token.restore(await asyncio.to_thread(sealed_tokens.read, node.settings.data_dir, configured))
    follow()
    node.access.subscribe(follow)
    if token.current != configured:
        log.info("the token that this node was started with has been rotated; it uses the new one")
