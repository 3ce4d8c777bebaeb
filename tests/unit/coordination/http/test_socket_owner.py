"""Finding the owner of a local connection, through sock_diag and through /proc/net."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from coordination.http.socket_owner import ask_kernel, listener_owner, read_proc_net, socket_owner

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
    monkeypatch.setattr("coordination.http.socket_owner._SOCK_DIAG_BY_FAMILY", 99)  # an unknown request type
    assert ask_kernel(*ends) is None
    assert socket_owner(*ends) == os.getuid()


def test_listening_socket_has_no_peer_owner() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert socket_owner(listener.getsockname(), ("127.0.0.1", 9)) is None


def test_client_that_has_finished_sending_keeps_its_owner() -> None:
    """As ``nc -N`` does."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        client.shutdown(socket.SHUT_WR)
        assert socket_owner(client.getsockname(), listener.getsockname()) == os.getuid()


@pytest.mark.parametrize("has_sock_diag", [True, False])
@pytest.mark.parametrize(
    ("bound", "reached"), [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "127.0.0.1"), ("::", "127.0.0.1"), ("::1", "::1")]
)
def test_owner_of_a_listener_is_found(bound: str, reached: str, has_sock_diag: bool, monkeypatch) -> None:
    if not has_sock_diag:
        monkeypatch.setattr("coordination.http.socket_owner._SOCK_DIAG_BY_FAMILY", 99)
    with socket.socket(socket.AF_INET6 if ":" in bound else socket.AF_INET) as listener:
        try:
            listener.bind((bound, 0))
        except OSError:
            pytest.skip(f"no {bound} here")
        address = (reached, listener.getsockname()[1])
        assert listener_owner(address) is None
        listener.listen()
        assert listener_owner(address) == os.getuid()
