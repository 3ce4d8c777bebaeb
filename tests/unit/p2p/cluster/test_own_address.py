"""The address that a node advertises by default."""

from __future__ import annotations

import pytest

from p2p.cluster import address_book

SOURCES = {"box-1": "127.0.0.1", "box-2": "10.0.0.1", address_book.ANY_REMOTE_HOST: "203.0.113.1"}


@pytest.mark.parametrize(
    ("peers", "address"),
    [
        (("box-1:8770", "box-2:8770"), "10.0.0.1"),
        (("box-1:8770",), "203.0.113.1"),
        ((), "203.0.113.1"),
        (("localhost:8770", "127.0.0.1:8771"), "127.0.0.1"),
    ],
)
def test_own_name_among_the_peers_does_not_make_a_node_advertise_loopback(monkeypatch, peers, address):
    monkeypatch.setattr(address_book, "_source_address", SOURCES.get)
    assert address_book._outward_address(peers) == address
