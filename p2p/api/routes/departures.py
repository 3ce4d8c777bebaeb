"""The field ``departure`` of a node in the API: whether a leaving node is safe to stop, and what remains otherwise."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coordination.leader.departures import FOR_REMOVAL, Remaining
from coordination.queue.commands import KEEPING
from p2p.api.server.context import Context
from p2p.cluster.releases import is_below

RESTART_SECONDS = 30.0  # a node that has been down for longer is not just restarting


def with_departure(context: Context, node: str, row: Mapping[str, Any]) -> dict[str, Any]:
    """`row` is the node's record together with its marks."""
    is_up = row.get("state") in ("alive", "suspect")
    is_removed = row.get("draining") and (row.get("mark_reason") or "").startswith(FOR_REMOVAL)
    if not is_removed and not (is_up and row.get("leaving")):
        return {**row, "departure": None}
    remaining = _remaining(context, node, is_up=is_up, silent_seconds=row.get("last_seen_age"))
    return {**row, "leaving": True, "departure": remaining.as_json()}


def _remaining(context: Context, node: str, *, is_up: bool, silent_seconds: float | None) -> Remaining:
    if not context.dispatcher.leads:
        return Remaining(("the leader does not respond",))
    maintenance = context.dispatcher.maintenance
    report = maintenance.departures.of(node, maintenance.removal_ms(node), fresh=is_up)
    if report is not None and (is_up or not report.reasons):
        return report
    if not is_up:
        blocked = silent_seconds is None or silent_seconds >= RESTART_SECONDS
        return Remaining(("the node is not running, so it cannot hand anything over",), blocked)
    if is_below(context.cluster, node, KEEPING):
        return Remaining(("the node runs an older release, which cannot hand over its files; upgrade it",), True)
    return Remaining(("the node has not reported yet",))
