"""The warnings that some hosts confine jobs only in part, for the commands that read ``GET /confinement``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from coordination.wording import few, plain

MOST_NAMED = 50
AVOID = "to keep such jobs off open hosts: p2pctl cluster confinement on --avoid-open-hosts"
PAGE = "docs/concepts/confinement.md#open-hosts"


def warning(state: Mapping[str, Any]) -> list[str]:
    nodes = plain(few([row["node"] for row in state["nodes"] if row["gaps"]]))
    text = f"warning: confinement is not complete on {nodes}; p2pctl cluster doctor lists what jobs can still do"
    return [text] if nodes and state["enabled"] else []


def about_ways_out(state: Mapping[str, Any]) -> list[str]:
    """Names the open hosts, and the other hosts whose nodes have seen a socket that a job may reach."""
    if not state["enabled"]:
        return []
    lines = []
    used = [row for row in state["nodes"] if not row["avoided"]]
    if avoided := [row["node"] for row in state["nodes"] if row["avoided"]]:
        nodes = few(avoided, MOST_NAMED)
        lines.append(f"members' jobs do not start on hosts that are open, or have not been checked: {nodes}")
    if open_hosts := [row["node"] for row in used if row["open"]]:
        lines.append(open_warning(open_hosts))
        if not state["avoid_open_hosts"]:
            lines.append(f"  {AVOID}")
    if avoided or open_hosts:
        lines.append(f"  to close a fleet's Ubuntu hosts: p2pctl fleet up --apparmor; for others, see {PAGE}")
    if others := [row for row in used if row["ways_out"] and not row["open"]]:
        nodes = few([row["node"] for row in others], MOST_NAMED)
        programs = few(sorted({program for row in others for program in row["ways_out"]}))
        lines.append(f"warning: on {nodes}, a member's job may leave its confinement through {programs}")
    return lines


def open_warning(hosts: Sequence[str]) -> str:
    verb = "is" if len(hosts) == 1 else "are"
    return (
        f"warning: {few(hosts, MOST_NAMED)} {verb} open: a member's job can leave its confinement there through a "
        "socket such as systemd's, and read the node's credentials"
    )
