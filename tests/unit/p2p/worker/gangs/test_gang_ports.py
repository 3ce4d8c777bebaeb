"""A gang's rendezvous port is free when its first member starts."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest

from p2p.worker.gangs import gang_ports
from p2p.worker.gangs.gang_ports import GangPorts
from tests.support.ports import free_port


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


def test_used_port_is_not_offered_and_offered_port_is_reserved(monkeypatch: pytest.MonkeyPatch) -> None:
    taken, promised, free = free_port(), free_port(), free_port()
    monkeypatch.setattr(gang_ports, "PORTS", [taken, promised, free])
    ports = GangPorts()
    with socket.create_server(("127.0.0.1", taken)):
        ports.refill({promised})
        assert ports.free == (free,)
        assert not is_free(free)
        ports.give(free)
        assert is_free(free)
        ports.refill({promised, free})
        assert ports.free == ()
    ports.close()


def test_other_node_on_the_machine_leaves_a_port_alone_until_its_gang_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()
    monkeypatch.setattr(gang_ports, "PORTS", [port])
    first, second = GangPorts(), GangPorts()
    first.refill(())
    first.give(port)  # the gang's process does not listen yet
    first.refill({port})
    second.refill(())
    assert second.free == () and is_free(port)

    monkeypatch.setattr(gang_ports, "PORTS", [])
    first.refill(())
    monkeypatch.setattr(gang_ports, "PORTS", [port])
    second.refill(())
    assert second.free == (port,)
    second.close()


def test_port_of_a_gang_that_is_being_prepared_is_reserved_but_not_offered(monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()
    monkeypatch.setattr(gang_ports, "PORTS", [port])
    with closing(GangPorts()) as ports:
        ports.refill(())
        ports.refill({port})
        assert ports.free == () and not is_free(port)
    assert is_free(port)
