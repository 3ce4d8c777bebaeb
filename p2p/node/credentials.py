"""Connects the access records to the parts of a node that communicate with other nodes."""

from __future__ import annotations

from p2p.cluster import lock_out
from p2p.node.parts import NodeParts


def enforce_lock_out(node: NodeParts) -> None:
    """Keeps removed nodes out, and announces this node's certificate, so that it can be locked out in turn."""

    def apply() -> None:
        node.cluster.set_removed(node.access.all(lock_out.KIND))
        if node.tls is not None:
            node.tls.locked_out = node.cluster.lock_out.certificates

    node.access.subscribe(apply)
    apply()
    node.info.tls = node.tls
    node.cluster.refresh()
