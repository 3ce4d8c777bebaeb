"""The address at which rank 0 of a Dask or Ray gang listens."""

from __future__ import annotations

import socket

import pytest

from p2p.features.engines.job import EngineMember
from p2p.features.engines.meeting import EVERYWHERE, Door


@pytest.mark.parametrize(("address", "listens_at"), [("box-1", EVERYWHERE), ("127.0.0.1", "127.0.0.1")])
def test_rank_0_listens_on_loopback_only_if_it_is_known_by_a_loopback_address(
    monkeypatch, tmp_path, address, listens_at
):
    """Debian and Ubuntu resolve the host's own name to 127.0.1.1, which the other members cannot reach."""
    hosts, resolve, create = {"box-1": "127.0.1.1"}, socket.getaddrinfo, socket.create_server
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *a, **k: resolve(hosts.get(host, host), *a, **k))
    monkeypatch.setattr(socket, "create_server", lambda at, **k: create((hosts.get(at[0], at[0]), at[1]), **k))
    with Door(EngineMember(job="j", attempt="1", node="n1", folder=tmp_path, size=2, address=address)) as door:
        assert door.host == listens_at
