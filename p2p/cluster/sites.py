"""Groups the nodes into sites, which are the places that may fail as a whole. Pure.

Nodes with the same label `zone` are one site. Any other node belongs with the nodes that are near it. Two groups
without different labels are separate sites only once a long round trip between them has been measured, so a cluster
that knows nothing about its network is one site.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.links import FAR_SECONDS

MOST_MEMORY_SECONDS = 3600.0

Pair = tuple[str, str]


class _Nearness(NamedTuple):
    since: float
    until: float  # when the two nodes were last seen near each other

    def has_expired(self, now: float) -> bool:
        return now - self.until > min(self.until - self.since, MOST_MEMORY_SECONDS)


class SiteMap:
    """`sites` has the site of each node.

    A full link makes a near node seem far. As a site of its own, it would be sent a copy of every file, which would
    keep its link full. Two nodes therefore stay near for as long as they have been near, up to an hour.
    """

    def __init__(self) -> None:
        self.sites: Mapping[str, str] = {}
        self._near: dict[Pair, _Nearness] = {}

    def update(self, zones: Mapping[str, str], round_trips: Iterable[tuple[str, str, float]], now: float) -> None:
        """`zones` has every node, with its label or "". `round_trips` are the measured ones, in seconds."""
        far = set[Pair]()
        for first, second, seconds in round_trips:
            pair = min(first, second), max(first, second)
            if seconds >= FAR_SECONDS:
                far.add(pair)
            else:
                self._near[pair] = _Nearness(self._near[pair].since if pair in self._near else now, now)
        self._near = {pair: nearness for pair, nearness in self._near.items() if not nearness.has_expired(now)}
        self.sites = sites_of(zones, self._near, far)


@dataclass(eq=False)
class _Group:
    zone: str
    nodes: set[str] = field(default_factory=set)
    far_nodes: set[str] = field(default_factory=set)


def sites_of(zones: Mapping[str, str], near: Iterable[Pair], far: Iterable[Pair]) -> dict[str, str]:
    """The site of each node of `zones`. A site without a label is named after its first node."""
    group_of = _near_groups(zones, near)
    for first, second in far:
        if first in zones and second in zones:
            group_of[first].far_nodes.add(second)
            group_of[second].far_nodes.add(first)
    groups = sorted(set(group_of.values()), key=lambda group: (-len(group.nodes), min(group.nodes)))
    sites = [group for group in groups if group.zone]
    for group in (group for group in groups if not group.zone):
        site = next((site for site in sites if site.nodes.isdisjoint(group.far_nodes)), None)
        if site is None:
            sites.append(group)
        else:
            site.nodes |= group.nodes
    names = {site: site.zone or f"near {min(site.nodes)}" for site in sites}
    return {node: name for site, name in names.items() for node in site.nodes}


def _near_groups(zones: Mapping[str, str], near: Iterable[Pair]) -> dict[str, _Group]:
    """Joins the nodes that have one label, and those that are near each other unless their labels differ."""
    labelled = {zone: _Group(zone) for zone in zones.values() if zone}
    group_of = {node: labelled[zone] if zone else _Group("") for node, zone in zones.items()}
    for node, group in group_of.items():
        group.nodes.add(node)
    for pair in sorted(pair for pair in near if pair[0] in zones and pair[1] in zones):
        smaller, larger = sorted((group_of[node] for node in pair), key=lambda group: len(group.nodes))
        if smaller is not larger and not (smaller.zone and larger.zone):
            larger.zone = larger.zone or smaller.zone
            larger.nodes |= smaller.nodes
            group_of.update(dict.fromkeys(smaller.nodes, larger))
    return group_of
