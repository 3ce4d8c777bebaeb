"""Compares the nodes that a transfer could use, by the model of the network.

Only large differences count. The nodes of a fast network are therefore equal, and its copies spread evenly.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from coordination.links import FAR_SECONDS
from p2p.cluster.network import ASSUMED_RATE, Network
from p2p.transfer.stripes import FULL_WINDOW_BYTES

FACTOR = 3.0
MARGIN_SECONDS = 2.0
TYPICAL_BYTES = 16 << 20  # stands for a tree of unknown size

Ends = tuple[str, str]  # a source and a target


class Slowness(NamedTuple):
    """How a node is worse than the best one. A sort key.

    Distance comes before the rates that nodes report, because they may have measured those over other distances."""

    is_far: bool = False
    is_slow: bool = False  # for this tree
    has_low_rate: bool = False  # matters for a small tree too, because a job's later files follow its first ones
    is_doubted: bool = False  # see `Network.is_doubted`


def of_targets(network: Network, targets: Iterable[str], size_bytes: int = TYPICAL_BYTES) -> dict[str, Slowness]:
    """For a copy from this node."""
    ranks = _compare(network, {target: (network.me, target) for target in targets}, size_bytes)
    return {target: rank._replace(is_doubted=network.is_doubted(target)) for target, rank in ranks.items()}


def of_sources(network: Network, sources: Iterable[str], size_bytes: int = TYPICAL_BYTES) -> dict[str, Slowness]:
    """For a download to this node."""
    return _compare(network, {source: (source, network.me) for source in sources}, size_bytes)


def slow_receivers(network: Network, nodes: Iterable[str]) -> set[str]:
    """The nodes that download much more slowly than the best one, whatever their distance."""
    seconds = {node: TYPICAL_BYTES / (network.links_of(node).download_rate or ASSUMED_RATE) for node in nodes}
    return _outliers(seconds, MARGIN_SECONDS)


def needs_stripes(network: Network, source: str) -> bool:
    """Whether the source is far, and not known to send much within a round trip."""
    round_trip = network.round_trip(source, network.me) or 0.0
    return round_trip >= FAR_SECONDS and (network.rate_from(source) or 0.0) * round_trip < FULL_WINDOW_BYTES


def is_much_longer(seconds: float, other_seconds: float, margin_seconds: float = MARGIN_SECONDS) -> bool:
    return seconds > max(FACTOR * other_seconds, other_seconds + margin_seconds)


def _compare(network: Network, ways: Mapping[str, Ends], size_bytes: int) -> dict[str, Slowness]:
    round_trips = {node: network.round_trip(*ends) or 0.0 for node, ends in ways.items()}
    far = _outliers(round_trips, FAR_SECONDS)
    slow: set[str] = set()
    low_rate: set[str] = set()
    for nodes in (far, ways.keys() - far):
        comparable = {node: ways[node] for node in nodes}
        slow |= _slow(network, comparable, size_bytes)
        if size_bytes < TYPICAL_BYTES:
            low_rate |= _slow(network, comparable, TYPICAL_BYTES)
    return {node: Slowness(node in far, node in slow, node in low_rate) for node in ways}


def _slow(network: Network, ways: Mapping[str, Ends], size_bytes: int) -> set[str]:
    seconds = {}
    for node, ends in ways.items():
        estimate = network.transfer_seconds(*ends, size_bytes)
        seconds[node] = max(estimate, size_bytes / ASSUMED_RATE)  # higher rates depend on the machines' load
    return _outliers(seconds, MARGIN_SECONDS)


def _outliers(seconds: Mapping[str, float], margin_seconds: float) -> set[str]:
    best = min(seconds.values(), default=0.0)
    return {node for node in seconds if is_much_longer(seconds[node], best, margin_seconds)}
