"""The warnings that a node prints when it starts."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

from config.settings import Settings, is_loopback


def unencrypted_warning(settings: Settings) -> str | None:
    if settings.tls_ca is not None or is_loopback(settings.host):
        return None
    return (
        f"this node listens on {settings.host} without TLS, so tokens and the data of jobs cross the network "
        "unencrypted; see docs/operating/tls.md"
    )


def new_cluster_warning(data_dir: Path, peers: Sequence[str]) -> str | None:
    """A warning if this start founds a cluster beside the data folder of an existing member, else None. That
    happens when a node starts without its usual flags, and its old jobs then seem gone. Blocks."""
    if peers or (data_dir / "raft.db").exists() or not data_dir.parent.is_dir():
        return None
    for other in sorted(data_dir.parent.iterdir()):
        members = _members(other)
        if len(members) > 1 and other != data_dir:
            rest = ", ".join(sorted(members.keys() - {other.name})[:5])
            return (
                f"{other} is the data of node {other.name}, which is in a cluster with {rest}; this start makes a new "
                f"node and a new cluster. To have that one back: --node-id {other.name}, with the flags it had"
            )
    return None


def _members(folder: Path) -> dict[str, object]:
    try:
        members = json.loads((folder / "members.json").read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return {}
    return members if isinstance(members, dict) and (folder / "raft.db").exists() else {}
