"""A client's requests share TLS connections, and a stale one does no harm."""

from __future__ import annotations

import os
import select
import socket
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from coordination.errors import OutcomeUnknown
from coordination.http import pool
from coordination.http.connection import Connection, ConnectionPolicy
from coordination.http.link import Link, LinkBroken
from coordination.http.target import Target
from p2p.cli.client import CliClient
from tests.support.certificates import Authority
from tests.support.patience import HUNG
from tests.support.servers.kept_node import kept_node


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture
def node(authority):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.issue("n1"))
    with kept_node(tls) as node:
        yield node


@pytest.fixture
def connection(node, authority):
    return Connection(Target((node.url,), "token", authority.ca), policy=ConnectionPolicy(retry=0, resend=0))


def read(connection):
    connection.get("/x")


def keyed_write(connection):
    connection.post("/x", {})


def stream(connection):
    with connection.stream("/x") as response:
        while response.read1(100):
            pass


def transfer(connection):
    with closing(Link(connection.address())) as link:
        link.post("/x", b"data")


def notification(connection):
    connection.notify("/x", {})


REPEATABLE = [read, keyed_write, stream, transfer, notification]


def test_all_requests_of_a_command_use_one_connection(node, connection):
    client = CliClient(connection.target)
    client.check_listens()
    for request in REPEATABLE * 2:
        with ThreadPoolExecutor(1) as thread:
            thread.submit(request, client.connection.another()).result()
    assert node.requests == [(0, "/x")] * 10


def test_session_tickets_do_not_make_a_connection_look_closed(node, connection):
    unused = connection.connect()
    select.select([unused.sock], [], [], HUNG)
    connection.pool.give_back(unused, used=False)
    read(connection)
    assert node.requests == [(0, "/x")]


def test_connections_are_opened_concurrently_and_then_used(node, connection):
    node.before_handshake = threading.Barrier(3, timeout=HUNG).wait
    connection.open_ahead(3)
    with connection.stream("/a"), connection.stream("/b"):
        read(connection)
    assert len(node.connections) == 3


@pytest.mark.parametrize("send", REPEATABLE)
def test_request_on_a_stale_connection_is_repeated(node, connection, send):
    connection.get("/first")
    node.stale = {0}
    send(connection)
    assert node.requests == [(0, "/first"), (0, "/x"), (1, "/x")]


def test_write_without_a_key_never_meets_a_stale_connection(node, connection):
    connection.get("/first")
    node.stale = {0}
    connection.check_listens()
    connection.request("POST", "/x", {})
    assert node.requests == [(0, "/first"), (1, "/x")]


def test_request_to_a_port_is_not_repeated(node, connection):
    read(connection)
    node.stale = {0, 1}
    with closing(Link(connection.port_address())) as link, pytest.raises(LinkBroken):
        link.post("/port", b"data")
    assert node.requests == [(0, "/x"), (1, "/port")]


def test_kernel_limits_silence_except_during_a_stream(connection):
    unused = connection.address().connect()
    connection.pool.give_back(unused, used=False)
    option = (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
    assert unused.sock.getsockopt(*option) > 0
    with connection.stream("/x") as response:
        assert unused.sock.getsockopt(*option) == 0
        response.read()
    assert unused.sock.getsockopt(*option) > 0


def test_outcome_stays_unknown_if_the_write_cannot_be_repeated(node, connection):
    def hang_up():
        raise ConnectionResetError

    read(connection)
    node.stale = {0}
    node.before_handshake = hang_up
    with pytest.raises(OutcomeUnknown):
        keyed_write(connection)


def test_connection_with_an_unfinished_response_is_not_reused(node, connection):
    with connection.stream("/endless") as response:
        response.read1(100)
    read(connection)
    assert node.requests == [(0, "/endless"), (1, "/x")]


def test_connection_that_was_idle_for_long_is_not_reused(node, connection, monkeypatch):
    read(connection)
    monkeypatch.setattr(pool, "MAX_IDLE_SECONDS", 0)
    read(connection)
    assert node.requests == [(0, "/x"), (1, "/x")]


def test_interrupt_spares_a_connection_that_another_thread_may_use(node, connection):
    other = connection.another()
    read(other)
    other.interrupt()
    read(connection)
    assert node.requests == [(0, "/x")] * 2


FORKING = """
import os, sys
from coordination.http.connection import Connection
connection = Connection(sys.argv[1])
connection.get("/parent")
if os.fork() == 0:
    connection.get("/child")
    sys.exit()
os.wait()
connection.get("/parent")
"""


def test_forked_child_neither_uses_nor_breaks_its_parents_connection(node, authority):
    env = os.environ | {"P2P_TLS_CA": str(authority.ca)}
    subprocess.run([sys.executable, "-c", FORKING, node.url], env=env, check=True, timeout=HUNG)
    assert node.requests == [(0, "/parent"), (1, "/child"), (0, "/parent")]
