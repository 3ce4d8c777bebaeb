"""Whose the other end of a connection is: the kernel's answer about one socket, and the table of all, say the same."""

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
    """Both ends of a connection of this process, as the one that accepted it names them."""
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


def test_both_ways_to_ask_tell_the_owner(ends: Ends) -> None:
    assert ask_kernel(*ends) == read_proc_net(*ends)
    assert socket_owner(*ends) == os.getuid()


def test_the_table_is_read_where_the_kernel_is_not_to_be_asked(ends: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.api.server.socket_owner._SOCK_DIAG_BY_FAMILY", 99)  # which it does not know
    assert ask_kernel(*ends) is None
    assert socket_owner(*ends) == os.getuid()


def test_a_port_that_only_listens_is_nobodys_end() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert socket_owner(listener.getsockname(), ("127.0.0.1", 9)) is None
