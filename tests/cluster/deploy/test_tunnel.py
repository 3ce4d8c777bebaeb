"""``p2pctl fleet tunnel`` moves to another host, on the same local port. Real ssh servers and real nodes."""

from __future__ import annotations

import contextlib
import json
import signal
from collections.abc import Iterator

import psutil
import pytest

from tests.support.ports import free_port
from tests.support.servers.sshd import FleetOfHosts

pytestmark = pytest.mark.campaign("crashes")


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FleetOfHosts]:
    with FleetOfHosts(tmp_path_factory.mktemp("tunnel"), 2) as hosts:
        hosts("up")
        yield hosts


def node_behind(fleet: FleetOfHosts, port: int) -> str:
    with contextlib.closing(fleet.connected(port)) as connection:
        connection.request("GET", "/status?brief=1&consistency=stale")
        return str(json.load(connection.getresponse())["node_id"])


def sessions(fleet: FleetOfHosts, host: str) -> list[psutil.Process]:
    """The processes of the host's ssh server that serve connections."""
    server = fleet.servers[host].process
    assert server is not None
    return [child for child in psutil.Process(server.pid).children(recursive=True) if child.name().startswith("sshd")]


def send(processes: list[psutil.Process], number: int) -> None:
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["closed", "silent"])
def test_tunnel_moves_when_its_connection_is_lost(fleet: FleetOfHosts, number: int) -> None:
    """A stopped sshd neither responds nor closes its connections, like a host that has lost power."""
    port = free_port()
    with fleet.start("tunnel", "--port", str(port)) as tunnel:
        tunnel.says("Ctrl-C")
        first = node_behind(fleet, port)
        lost = sessions(fleet, first)
        send(lost, number)
        try:
            assert node_behind(fleet, port) in fleet.servers, "a request during the move waits for it"
            tunnel.says("now serves")
            assert f"{first}: " in tunnel.err.partition("Ctrl-C")[2]
        finally:
            send(lost, signal.SIGKILL)


def test_tunnel_moves_when_its_node_stops_and_waits_when_none_is_left(fleet: FleetOfHosts) -> None:
    port = free_port()
    with fleet.start("tunnel", "--port", str(port)) as tunnel:
        tunnel.says("Ctrl-C")
        first = node_behind(fleet, port)
        (other,) = set(fleet.servers) - {first}
        fleet("down", "--limit", first, "--accept-pause")
        tunnel.says(f"{other}: now serves")
        assert node_behind(fleet, port) == other
        fleet("down", "--limit", other, "--accept-pause")
        tunnel.says("no host has a running node")
        fleet("up")
        assert node_behind(fleet, port) in fleet.servers
