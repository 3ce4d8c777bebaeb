"""A job's ports, and no others, can be reached through any node."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from coordination.http.ports import JobPort
from p2p.cli.client import CliClient
from p2p.cli.port_forward import carry
from tests.unit.p2p.api.boxes import Boxes
from tests.unit.p2p.api.routes.test_processes import led, running  # noqa: F401

NAME = "a" * 20


@asynccontextmanager
async def served(led: Boxes) -> AsyncIterator[JobPort]:  # noqa: F811
    """A job on `b` whose only process is this one. After EOF, it sends back its input reversed."""

    async def reverse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((await reader.read())[::-1])
        writer.close()

    job = await running(led, on="b")
    led.b.running.add((job, 1))
    async with await asyncio.start_server(reverse, "127.0.0.1", 0) as server:
        yield JobPort("b", job, 1, server.sockets[0].getsockname()[1])


async def test_bytes_go_both_ways_through_another_node(led: Boxes) -> None:  # noqa: F811
    sent, said = random.Random(1).randbytes(300_000), []
    async with served(led) as target:
        told = (await led.a.ask("GET", f"/jobs/{target.job}/ports")).body
        assert target.port in [listener["port"] for listener in told["ports"]]
        theirs, ours = socket.socketpair()
        client = CliClient(f"http://{led.a.address}", None)
        carried = asyncio.create_task(asyncio.to_thread(carry, client, ours, lambda: target, said.append))
        reader, writer = await asyncio.open_connection(sock=theirs)
        writer.write(sent)
        writer.write_eof()
        assert await reader.read() == sent[::-1]
        await carried
        writer.close()
    assert (said, led.b.context.port_connections) == ([], {})


async def test_a_port_that_is_not_the_jobs_cannot_be_reached(led: Boxes, tmp_path: Path) -> None:  # noqa: F811
    async with served(led) as target:
        other = socket.socket()
        other.bind(("127.0.0.1", 0))  # bound, but not listening
        wrong = target._replace(port=other.getsockname()[1])
        for path in (wrong.path(NAME), target._replace(attempt=2).path(NAME), target._replace(job="x").path(NAME)):
            refused = await led.a.ask("GET", path)
            assert (refused.status, refused.detail.endswith("here")) == (404, True)
        assert (await led.a.ask("GET", target._replace(node="z").path(NAME))).detail == "there is no node 'z'"
        assert (await led.a.ask("GET", target.path("short"))).status == 409
        closed = await led.a.ask(
            "POST", target.path(NAME), raw=b"x", headers={"Content-Type": "application/octet-stream"}
        )
        assert (closed.status, closed.detail) == (404, "this connection is closed")
        other.close()


async def test_retried_post_sends_no_bytes_twice(led: Boxes) -> None:  # noqa: F811
    async with served(led) as target:
        octets = {"Content-Type": "application/octet-stream"}
        path = target.path(NAME)

        async def post(query: str, raw: bytes) -> int:
            return (await led.a.ask("POST", f"{path}?{query}", raw=raw, headers=octets)).status

        answer = asyncio.create_task(led.a.ask("GET", path))
        while NAME not in led.b.context.port_connections:
            await asyncio.sleep(0)
        assert [await post("at=0", b"ab"), await post("at=0", b"ab"), await post("at=5", b"x")] == [200, 200, 409]
        assert [await post("at=2", b"c"), await post("at=3&end=1", b"")] == [200, 200]
        assert (await answer).body == b"cba"
