"""Nodes that were removed from the cluster, and the files that were lost with them. Pure.

Gossip lists a node for a day after it has stopped. Its drain for removal is what distinguishes it from a failed node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from coordination.wording import plain

JsonObject = dict[str, Any]
DONE = "; removed"  # suffix of the reason of a drain whose node has been declared gone
SURVEY_SECONDS = 7.0  # by this time after a death, the leader has checked the copies twice
LOSS_SECONDS = 75.0  # a new leader may need a minute to hear from all nodes
SHOWN = 20


def is_down(row: JsonObject) -> bool:
    return row.get("state") in ("dead", "left")


def is_removed(row: JsonObject) -> bool:
    """Whether this row of ``/nodes`` is a stopped node that has handed everything over or was declared gone."""
    departure = row.get("departure")
    if not departure or not is_down(row) or row.get("role") != "worker":
        return False
    return bool(departure["safe_to_stop"]) or (row.get("mark_reason") or "").endswith(DONE)


def is_released(row: JsonObject) -> bool:
    """Whether this is a pool's node that has stopped as planned. That is routine, so tables omit it."""
    return bool(row.get("pool")) and is_down(row) and (row["state"] == "left" or bool(row.get("leaving")))


def removed_lines(nodes: Iterable[str]) -> list[str]:
    names = ", ".join(sorted(nodes))
    return [plain(f"removed: {names}")] if names else []


def lock_out_lines(response: JsonObject) -> list[str]:
    """The limits of the lock-out that a removal has caused."""
    return [plain(f"warning: {line}") for line in response["lock_out"]["warnings"]]


def lost_with(nodes: Collection[str], rows: JsonObject, report: JsonObject) -> list[JsonObject] | None:
    """The entries of `report` (``/missing-files``) that may be due to these nodes. `rows` are those of ``/nodes``, read
    before the report. None if the leader cannot know it yet."""
    if not report["complete"] or not all(_is_long_gone(rows[node]) for node in nodes if node in rows):
        return None
    return [loss for loss in report["missing"] if not loss["nodes"] or set(loss["nodes"]).intersection(nodes)]


def _is_long_gone(row: JsonObject) -> bool:
    age = row.get("last_seen_age")
    return is_down(row) and (age is None or age >= SURVEY_SECONDS)


def checking_line(nodes: Iterable[str]) -> str:
    return plain(f"checking whether {', '.join(sorted(nodes))} had the only copy of any file")


def loss_lines(lost: list[JsonObject] | None) -> list[str]:
    if lost is None:
        return ["warning: the leader cannot tell yet whether files were lost; check later: p2pctl files missing"]
    lines = [plain(f"lost: {loss['kind']} {loss['id']}") for loss in lost[:SHOWN]] or ["no files were lost"]
    return lines + [f"and {len(lost) - SHOWN} more: p2pctl files missing"] * (len(lost) > SHOWN)


def departures(by_node: dict[str, JsonObject | None]) -> list[str]:
    """A line for each leaving node."""
    return [
        plain(
            f"{node} is safe to stop"
            if departure["safe_to_stop"]
            else f"{node} is not safe to stop: {'; '.join(departure['remaining'])}"
        )
        for node, departure in sorted(by_node.items())
        if departure
    ]
