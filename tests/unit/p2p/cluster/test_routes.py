"""The order in which a node tries to reach another."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from p2p.cluster.cluster import Cluster
from p2p.cluster.peer_client import PeerRoute

PREFIX = "/peer/tunnel/far"


def cluster(*via: str, address: str | None = None, is_open: bool = False, removed: tuple[str, ...] = ()) -> Any:
    """The node "me", which knows the node "far" and the address of the anchor "a"."""
    return SimpleNamespace(
        me="me",
        _member=lambda node: SimpleNamespace(node=node, address=address, via=via),
        _is_new=lambda member: False,
        address_of={"me": "me:1", "a": "a:1"}.get,
        lock_out=SimpleNamespace(nodes=removed),
        tunnel=SimpleNamespace(reaches=lambda node: is_open),
    )


def test_node_with_an_address_is_only_contacted_directly() -> None:
    assert Cluster.routes_to(cluster("me", "a", address="far:1"), "far") == [PeerRoute("far:1")]


def test_own_tunnel_comes_before_the_other_known_anchors() -> None:
    assert Cluster.routes_to(cluster("a", "unknown", "me"), "far") == [
        PeerRoute(None, PREFIX),
        PeerRoute("a:1", PREFIX),
    ]


def test_open_tunnel_counts_instead_of_the_announced_one_on_request() -> None:
    assert Cluster.routes_to(cluster("me"), "far", open_tunnel=True) == []
    assert Cluster.routes_to(cluster(is_open=True), "far", open_tunnel=True) == [PeerRoute(None, PREFIX)]


def test_removed_node_has_no_route() -> None:
    assert Cluster.routes_to(cluster("me", "a", is_open=True, removed=("far",)), "far", open_tunnel=True) == []
