"""Which nodes form a site."""

from __future__ import annotations

from itertools import combinations

import pytest

from p2p.cluster.network import Network
from p2p.cluster.sites import MOST_MEMORY_SECONDS, SiteMap

NEAR, FAR = 0.002, 0.1


def groups(site_map):
    sites = site_map.sites
    return " | ".join(sorted({" ".join(sorted(n for n in sites if sites[n] == site)) for site in sites.values()}))


def measured(nodes):
    """The nodes whose names have the same first letter are near each other."""
    return [(a, b, NEAR if a[0] == b[0] else FAR) for a, b in combinations(nodes.split(), 2)]


@pytest.mark.parametrize(
    ("labels", "round_trips", "expected"),
    [
        pytest.param({}, [], "a1 a2 b1 b2", id="nothing is known"),
        pytest.param({}, measured("a1 a2 b1 b2"), "a1 a2 | b1 b2", id="distance"),
        pytest.param({}, [*measured("a1 a2 b1 b2"), ("a2", "a1", 9.0)], "a1 a2 | b1 b2", id="one long measurement"),
        pytest.param({}, measured("a1 a2 b1") + measured("a1 b2"), "a1 a2 | b1 b2", id="two nodes behind NAT"),
        pytest.param({"a1": "x", "a2": "y"}, measured("a1 a2 b1 b2"), "a1 | a2 | b1 b2", id="labels separate"),
        pytest.param({"a1": "x", "b1": "x"}, measured("a1 a2 b1 b2"), "a1 a2 b1 b2", id="labels join"),
        pytest.param({}, [*measured("a1 a2 b1 b2"), ("u", "a1", 0), ("u", "b1", 0)], "a1 a2 | b1 b2", id="no member"),
    ],
)
def test_sites(labels, round_trips, expected):
    site_map = SiteMap()
    site_map.update(dict.fromkeys(("a1", "a2", "b1", "b2"), "") | labels, round_trips, 0.0)
    assert groups(site_map) == expected


@pytest.mark.parametrize(("near_for", "remembered"), [(20, 20), (86_400, MOST_MEMORY_SECONDS)])
def test_node_behind_a_full_link_stays_at_its_site_for_as_long_as_it_has_been_there(near_for, remembered):
    site_map, seen = SiteMap(), []
    for now, seconds in ((0, NEAR), (near_for, NEAR), (near_for + remembered, 2.0), (near_for + remembered + 1, 2.0)):
        site_map.update({"a": "", "b": ""}, [("a", "b", seconds)], now)
        seen.append(groups(site_map))
    assert seen == ["a b", "a b", "a b", "a | b"]


def test_reports_tell_large_sites_apart_although_all_voters_are_at_one():
    names = [f"{site}{number:02}" for site in "abc" for number in range(30)]
    networks = {name: Network(name) for name in names}
    for a, b, seconds in measured(" ".join(names)):
        seconds *= 1 if seconds == NEAR or "a" not in (a[0], b[0]) else 2
        networks[a].observe_round_trip(b, seconds)
        networks[b].observe_round_trip(a, seconds)
    for network in networks.values():
        networks["a00"].observe_report(network.own_report(lambda peer: peer < "a03"))
    site_map = SiteMap()
    site_map.update(dict.fromkeys(names, ""), networks["a00"].measured_round_trips(), 0.0)
    assert all(site_map.sites[name] == f"near {name[0]}00" for name in names)
