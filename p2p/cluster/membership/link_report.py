"""What a node has measured on its own links. Pings and their replies carry it, for `p2p.cluster.network`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from p2p.cluster.membership.member import MalformedMessage, identifier, number

MAX_PEERS = 12
MAX_ROUND_TRIP_MS = 60_000
MAX_RATE = 1 << 40


class LinkReport(NamedTuple):
    node: str
    round_trips_ms: Mapping[str, int]  # to at most `MAX_PEERS` nodes
    download_rate: int  # of its fastest recent download, in bytes per second; 0 if it is unknown
    upload_rate: int
    is_doubted: bool = False  # see `Network.is_doubted`

    @classmethod
    def from_wire(cls, wire: Any) -> LinkReport:
        """Raises MalformedMessage. Fields that a newer version appends are ignored."""
        match wire:
            case [node, dict(round_trips), download_rate, upload_rate, bool(is_doubted), *_]:
                number(len(round_trips), "the number of round trips", MAX_PEERS)
                checked = {
                    identifier(peer, "node id"): number(milliseconds, "a round trip", MAX_ROUND_TRIP_MS)
                    for peer, milliseconds in round_trips.items()
                }
                return cls(
                    identifier(node, "node id"),
                    checked,
                    number(download_rate, "a rate", MAX_RATE),
                    number(upload_rate, "a rate", MAX_RATE),
                    is_doubted,
                )
        raise MalformedMessage("a link report has a node, round trips, two rates and a flag")
