"""Components that need each other, on a node with TLS and an untrusted one, which is outbound-only.

Both nodes share a network. A server on 127.0.0.2 makes them forward its port as they would to another machine.
"""

from __future__ import annotations

import signal
import socket
import sys
from contextlib import suppress

import pytest

from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.secured import log_of, secured_node
from tests.support.untrusted_nodes import as_worker, untrusted_node

# Responds to each connection with the size of all that it received. If it is late, it first waits for a connection
# to its other port. A file could not signal that, because a confined server may not see the test's folder.
SERVER = """
import socket, sys, threading
host, port, is_late = sys.argv[1:]
other = socket.create_server(("127.0.0.1", 0))
if is_late == "True":
    other.accept()
listener = socket.create_server((host, int(port)))
def serve(connection):
    with connection:
        connection.sendall(b"%d" % len(connection.makefile("rb").read()))
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],)).start()
"""
# Connects without a retry, and crashes if its second connection breaks.
CLIENT = """
import socket, sys, time
first, second = (socket.create_connection(("localhost", int(sys.argv[1]))) for _ in range(2))
first.sendall(bytes(3_000_000))
first.shutdown(socket.SHUT_WR)
print(first.makefile().read(), flush=True)
try:
    second.recv(1)
finally:
    while sys.argv[2] == "True":  # it would reconnect
        time.sleep(1)
"""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with (
        secured_node(tmp_path_factory.mktemp("own")) as own,
        untrusted_node(own, tmp_path_factory.mktemp("guest"), "guest") as guest,
    ):
        yield {"n1": own, "guest": guest}


@pytest.fixture
def submit(nodes):
    """Submits a server and a client, and returns their ids."""
    own, firsts = nodes["n1"], []

    def submit(port, server_node, client_node, host="127.0.0.2", *, reconnects=False, is_late=False):
        server = {
            "command": [sys.executable, "-c", SERVER, host, str(port), str(is_late)],
            "component": {"name": "server", "ports": [port]},
            "requires": {"node": server_node, "cpus": 0},
        }
        client = {
            "command": [sys.executable, "-c", CLIENT, str(port), str(reconnects)],
            "component": {"name": "client", "of": "#0", "needs": ["server"], "reconnects": reconnects},
            "requires": {"node": client_node, "cpus": 0},
            "max_attempts": 1,
        }
        status, body = own.request("POST", "/jobs", {"jobs": [server, client]})
        assert status == 201, body
        firsts.append(body["ids"][0])
        return body["ids"]

    yield submit
    for first in firsts:
        own.request("POST", f"/jobs/{first}/cancel")


def waits(node, job):
    return (node.job(job).get("progress") or {}).get("preparing", "")


def has_result(node, job, attempt):
    return node.job(job)["attempt"] == attempt and log_of(node, job).strip() == "3000000"


def test_untrusted_client_waits_for_the_port_and_reaches_only_that(nodes, submit):
    own, port = nodes["n1"], free_port()
    server, client = submit(port, "n1", "guest", is_late=True)
    wait_until(lambda: waits(own, client).startswith(f"waiting for server to listen on port {port} (it listens on "))
    _, listening = own.request("GET", f"/jobs/{server}/ports")
    (other,) = {listener["port"] for listener in listening["ports"]}
    socket.create_connection(("127.0.0.1", other)).close()
    wait_until(lambda: has_result(own, client, 1))
    statuses = [
        own.request("GET", f"/peer/needed/n1/{server}/1/{number}", headers=as_worker(nodes["guest"].token))[0]
        for number in (port, other)
    ]
    assert statuses == [400, 403]  # the first lacks only the WebSocket


@pytest.mark.parametrize(
    "restarted", ["guest", pytest.param("n1", marks=pytest.mark.campaign("crashes"))], ids=["server", "client"]
)
def test_client_restarts_for_free_when_a_node_breaks_its_connection(nodes, submit, restarted):
    own = nodes["n1"]
    server, client = submit(free_port(), "guest", "n1")
    wait_until(lambda: has_result(own, client, 1))
    nodes[restarted].kill(signal.SIGKILL)
    nodes[restarted].start()
    wait_until(lambda: has_result(own, client, 2))
    assert own.job(server)["attempt"] == 1


@pytest.mark.campaign("crashes")
def test_client_of_a_server_on_loopback_needs_no_forward_and_outlives_its_node(nodes, submit):
    own, port = nodes["n1"], free_port()
    _, client = submit(port, "n1", "guest", "127.0.0.1")
    wait_until(lambda: has_result(own, client, 1))
    nodes["guest"].kill(signal.SIGKILL)
    nodes["guest"].start()
    _, later = submit(free_port(), "n1", "guest", "127.0.0.1")
    wait_until(lambda: has_result(own, later, 1))
    assert (own.job(client)["state"], own.job(client)["attempt"]) == ("running", 1)


@pytest.mark.campaign("crashes")
def test_forward_returns_for_an_adopted_client_that_reconnects(nodes, submit):
    """Both ends are on the untrusted node, so its anchor relays."""
    own, port = nodes["n1"], free_port()
    _, client = submit(port, "guest", "guest", reconnects=True)
    wait_until(lambda: has_result(own, client, 1))
    nodes["guest"].kill(signal.SIGKILL)
    nodes["guest"].start()

    def responds():
        with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port), HUNG) as connection:
            connection.shutdown(socket.SHUT_WR)
            return connection.recv(9) == b"0"

    wait_until(responds)
    assert (own.job(client)["state"], own.job(client)["attempt"]) == ("running", 1)


@pytest.mark.campaign("crashes")
def test_taken_port_fails_the_attempt_and_names_the_program(nodes, submit):
    own, port = nodes["n1"], free_port()
    with socket.create_server(("127.0.0.1", port)) as foreign:
        server, _ = submit(port, "n1", "guest")
        wait_until(lambda: waits(own, server) == f"waiting for port {port}, which is in use")
        error = wait_until(lambda: own.job(server)["error"], seconds=HUNG)
        assert f"port {port} on n1 is taken by " in error
        assert "(pid " in error
        assert any("port_taken" in (row["reason"] or "") for row in own.job(server)["history"])
        foreign.setblocking(False)
        with pytest.raises(BlockingIOError):
            foreign.accept()
