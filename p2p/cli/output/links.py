"""The lines with which ``nodes`` and ``doctor`` name far and slow nodes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coordination.links import FAR_SECONDS, SLOW_MEGABITS
from coordination.wording import few


def link_notes(networks: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """A line for the far nodes, and one for each direction of the slow ones. `networks` has the field ``network`` of
    each live node."""
    round_trips = sorted(_figures(networks, "round_trip_seconds"), reverse=True)
    far = [f"{node} ({seconds * 1000:.0f} ms)" for seconds, node in round_trips if seconds >= FAR_SECONDS]
    notes = [f"far from the leader: {few(far)}"] if far else []
    for direction in ("download", "upload"):
        rates = sorted(_figures(networks, f"{direction}_mbps"))
        slow = [f"{node} ({rate:.2g} Mbit/s)" for rate, node in rates if rate < SLOW_MEGABITS]
        if slow:
            notes.append(f"every recent {direction} was slow: {few(slow)}")
    return notes


def _figures(networks: Mapping[str, Mapping[str, Any]], field: str) -> list[tuple[float, str]]:
    values = {node: network.get(field) for node, network in networks.items()}
    return [(value, node) for node, value in values.items() if isinstance(value, int | float)]
