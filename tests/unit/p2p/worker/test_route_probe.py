"""What a probe accepts as a route. tests/cluster/jobs/test_gangs_behind_nat.py shows probes between sites."""

from __future__ import annotations

import asyncio
import socket

import pytest

from coordination.leader.term.route_checks import ProbeListener, RouteProbe
from p2p.worker.gangs import gang_ports, route_checks
from tests.support.patience import HUNG


@pytest.fixture
async def port(monkeypatch):
    """A node with the key b"key" answers at this port of 127.0.0.1."""
    monkeypatch.setattr(route_checks, "PROBE_SECONDS", HUNG)
    with gang_ports.one_port("127.0.0.1") as bound:
        async with route_checks.answering(bound, b"key"):
            yield bound.getsockname()[1]


async def probe(port, *addresses, key=b"key"):
    return (await route_checks.probe(RouteProbe("n", ProbeListener(port, key, addresses))))[1:]


async def test_second_address_is_used_if_the_first_fails(port):
    with socket.socket() as closed:
        closed.bind(("127.0.0.2", port))
        assert await probe(port, "127.0.0.2", "127.0.0.1") == (("127.0.0.1",), "")
        assert await probe(port, "127.0.0.2") == ((), "127.0.0.2: connection refused")


async def test_other_node_at_the_same_address_and_port_is_not_a_route(port):
    assert await probe(port, "127.0.0.1", key=b"other") == ((), f"127.0.0.1: {route_checks.OTHER_MACHINE}")


async def test_translated_address_is_not_a_route_and_only_random_bytes_are_sent(port):
    sent = []

    async def forward(reader, writer):
        inner_reader, inner_writer = await asyncio.open_connection("127.0.0.1", port)
        sent.append(await reader.read(1_000))
        inner_writer.write(sent[0])
        writer.write(await inner_reader.readexactly(2 * route_checks.PROOF_BYTES))
        writer.close()
        inner_writer.close()

    async with await asyncio.start_server(forward, "127.0.0.2", port):
        assert await probe(port, "127.0.0.2") == ((), f"127.0.0.2: {route_checks.TRANSLATED}")
    assert len(sent[0]) == route_checks.NONCE_BYTES
