"""The warnings that a node prints when it starts."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from config.access import LEAST_TOKEN_CHARS
from config.settings import Settings
from p2p.startup import stored_node


def short_token_warning(settings: Settings) -> str | None:
    """An existing cluster starts with such a token, because only a running cluster can replace it. Blocks."""
    token = settings.auth_token
    if token is None or len(token) >= LEAST_TOKEN_CHARS or not stored_node.has_journal(settings.data_dir):
        return None
    return "this node's token is short enough to be guessed; unless it was replaced, run: p2pctl cluster token rotate"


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
