"""The warnings that a node prints when it starts."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from config.settings import Settings, is_loopback
from p2p.startup import stored_node


def unencrypted_warning(settings: Settings) -> str | None:
    if settings.tls_ca is not None or is_loopback(settings.host):
        return None
    return (
        f"this node listens on {settings.host} without TLS, so tokens and the data of jobs cross the network "
        "unencrypted; see docs/operating/tls.md"
    )


def founding_note(settings: Settings) -> str | None:
    """Names the folder, because the operator may have expected the data of another one. Blocks."""
    if settings.peers or stored_node.has_journal(settings.data_dir):
        return None
    return f"this is a new cluster, because the node had no peers and no data in {settings.data_dir}"


def new_cluster_warning(data_dir: Path, peers: Sequence[str]) -> str | None:
    """A warning if this start founds a cluster beside the data folder of an existing member, else None. That
    happens when a node starts without its usual flags, and its old jobs then seem gone. Blocks."""
    if peers or stored_node.has_journal(data_dir):
        return None
    for other in stored_node.all_in(data_dir.parent):
        if len(other.addresses) > 1:
            rest = ", ".join(other.others[:5])
            return (
                f"{other.data_dir} is the data of node {other.node_id}, which is in a cluster with {rest}; this start "
                f"makes a new node and a new cluster. To have that one back: --node-id {other.node_id}, with the flags "
                "it had"
            )
    return None
