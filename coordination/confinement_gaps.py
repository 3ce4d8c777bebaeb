"""The warnings that some hosts confine jobs only in part, for the commands that read ``GET /confinement``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from coordination.wording import few, plain

MOST_NAMED = 50
ACCEPT = "to accept the risk for a node or pool: p2pctl cluster confinement allow NAME"
PAGE = "docs/concepts/confinement.md#open-hosts"


def warning(state: Mapping[str, Any]) -> list[str]:
    nodes = plain(few([row["node"] for row in state["nodes"] if row["gaps"] and not row["avoided"]]))
    text = f"warning: confinement is not complete on {nodes}; p2pctl cluster doctor lists what jobs can still do"
    return [text] if nodes and state["enabled"] else []


def about_ways_out(state: Mapping[str, Any]) -> list[str]:
    """Names the open hosts, and the other hosts whose nodes have seen a socket that a job may reach."""
    if not state["enabled"]:
        return []
    lines = []
    used = [row for row in state["nodes"] if not row["avoided"]]
    if avoided := [row["node"] for row in state["nodes"] if row["avoided"] and row["open"]]:
        lines += [open_notice(avoided), f"  {ACCEPT}"]
    if open_hosts := [row["node"] for row in used if row["open"]]:
        lines.append(_open_warning(open_hosts))
    if avoided or open_hosts:
        lines.append(f"  to close a fleet's Ubuntu hosts: p2pctl fleet up --apparmor; for others, see {PAGE}")
    if others := [row for row in used if row["ways_out"] and not row["open"]]:
        nodes = few([row["node"] for row in others], MOST_NAMED)
        programs = few(sorted({program for row in others for program in row["ways_out"]}))
        lines.append(f"warning: on {nodes}, a member's job may leave its confinement through {programs}")
    return lines


def open_notice(hosts: Sequence[str]) -> str:
    return f"{_open_warning(hosts)}. By default, members' jobs and untrusted code therefore wait for another host"


def _open_warning(hosts: Sequence[str]) -> str:
    verb = "is" if len(hosts) == 1 else "are"
    return (
        f"warning: {few(hosts, MOST_NAMED)} {verb} open: a member's job can leave its confinement there through a "
        "socket such as systemd's, and read the node's credentials"
    )
