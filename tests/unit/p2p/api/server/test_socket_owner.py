"""Finding the owner of a local connection, through sock_diag and through /proc/net."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from p2p.api.server.socket_owner import ask_kernel, read_proc_net, socket_owner

Ends = tuple[Any, Any]


@pytest.fixture(params=["127.0.0.1", "::1", "::ffff:127.0.0.1"])
def ends(request: pytest.FixtureRequest) -> Iterator[Ends]:
    """The (peer, local) addresses of a connection within this process, as the accepting side sees them."""
    host = request.param
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as listener:
        try:
            listener.bind((host, 0))
        except OSError:
            pytest.skip(f"no {host} here")
        listener.listen()
        with socket.create_connection(listener.getsockname()[:2]):
            accepted, peer = listener.accept()
            with accepted:
                yield peer, accepted.getsockname()


def test_sock_diag_and_proc_net_agree(ends: Ends) -> None:
    assert ask_kernel(*ends) == read_proc_net(*ends)
    assert socket_owner(*ends) == os.getuid()


def test_proc_net_is_the_fallback_for_sock_diag(ends: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.api.server.socket_owner._SOCK_DIAG_BY_FAMILY", 99)  # an unknown request type
    assert ask_kernel(*ends) is None
    assert socket_owner(*ends) == os.getuid()


def test_listening_socket_has_no_peer_owner() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert socket_owner(listener.getsockname(), ("127.0.0.1", 9)) is None
