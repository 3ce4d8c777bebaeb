"""Requests between nodes. Each failure reports whether the request may have been delivered."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import msgpack
import pytest
from aiohttp import web

from p2p.cluster import peer_client as module
from p2p.cluster.peer_client import PACKED, PeerClient, PeerRefused, PeerUnreachable, unpack
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.servers.serving import Served

TOKEN = "token-token-token-token"


@pytest.fixture
async def peers() -> AsyncIterator[PeerClient]:
    made = PeerClient(TOKEN)
    await made.start()
    yield made
    await made.stop()


@asynccontextmanager
async def served(handler: Callable[[web.Request], Awaitable[web.StreamResponse]]) -> AsyncIterator[str]:
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handler)
    server = Served(app)
    await server.start()
    try:
        yield server.address
    finally:
        await server.stop()


@asynccontextmanager
async def raw_server(*parts: bytes, hang: bool = False) -> AsyncIterator[str]:
    """A server that reads a request, sends `parts`, and closes the connection unless `hang` is set."""
    done = asyncio.Event()

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        for part in parts:
            writer.write(part)
        await writer.drain()
        if hang:
            await done.wait()
        writer.close()

    server = await asyncio.start_server(talk, "127.0.0.1", 0)
    async with server:
        yield "{}:{}".format(*server.sockets[0].getsockname())
        done.set()


async def test_call_sends_path_headers_and_body_and_decodes_the_response(peers: PeerClient) -> None:
    heard: list[Any] = []

    async def handler(request: web.Request) -> web.Response:
        heard.append((request.method, request.raw_path, dict(request.headers), await request.read()))
        return web.Response(body=msgpack.packb({"x": b"\xff", "y": [1]}), content_type=PACKED)

    async with served(handler) as address:
        told = await peers.call("POST", address, "/p/%2F?q=a%26b", {"k": None}, seconds=HUNG, headers={"X-A": "1"})
    assert told == {"x": b"\xff", "y": [1]}
    method, path, headers, body = heard[0]
    assert (method, path, msgpack.unpackb(body)) == ("POST", "/p/%2F?q=a%26b", {"k": None})
    assert (headers["Authorization"], headers["Content-Type"], headers["X-A"]) == (f"Bearer {TOKEN}", PACKED, "1")


@pytest.mark.parametrize(
    ("status", "body", "kind", "detail", "field"),
    [
        (409, {"detail": "no", "field": "f"}, "application/problem+json", "no", "f"),
        (404, {"detail": "none"}, PACKED, "none", None),
        (500, "oops", "text/plain", "Internal Server Error", None),
        (403, ["odd"], "application/json", "Forbidden", None),
        (307, {}, PACKED, "Temporary Redirect", None),
    ],
)
async def test_error_response_keeps_its_status_and_detail(
    peers: PeerClient, status: int, body: Any, kind: str, detail: str, field: str | None
) -> None:
    raw = msgpack.packb(body) if kind == PACKED else json.dumps(body).encode()

    async def handler(request: web.Request) -> web.Response:
        return web.Response(status=status, body=raw, content_type=kind, headers={"Location": "http://other.invalid/"})

    async with served(handler) as address:
        with pytest.raises(PeerRefused) as error:
            await peers.call("GET", address, "/", seconds=HUNG)
    assert (error.value.status, error.value.detail, error.value.field) == (status, detail, field)
    assert (peers.requests, failed(peers)) == (1, {"refused": 1})


def failed(peers: PeerClient) -> dict[str, int]:
    """Returns the failure counts by reason."""
    return {reason: n for reason, n in peers.failures.items() if n}


def closed_address() -> str:
    return f"127.0.0.1:{free_port()}"


@pytest.mark.parametrize("address", ["nobody", "no.such.host.invalid:1", "127.0.0.1:99999", "[::1"])
async def test_connection_failure_is_reported_as_not_sent(peers: PeerClient, address: str) -> None:
    with pytest.raises(PeerUnreachable) as error:
        await peers.call("POST", closed_address() if address == "nobody" else address, "/", {}, seconds=HUNG)
    assert error.value.sent is False
    assert str(error.value)
    assert (peers.requests, failed(peers)) == (1, {"unreachable": 1})


async def test_connect_timeout_is_reported_as_not_sent(peers: PeerClient, monkeypatch: pytest.MonkeyPatch) -> None:
    """A listener with a full backlog ignores SYNs, like a machine that is off."""
    monkeypatch.setattr(module, "CONNECT_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        address = listener.getsockname()
        fillers = []
        for _ in range(4):
            filler = socket.socket()
            filler.setblocking(False)
            filler.connect_ex(address)
            fillers.append(filler)
        with pytest.raises(PeerUnreachable) as error:
            await peers.call("POST", f"127.0.0.1:{address[1]}", "/", {}, seconds=0.5)
        for filler in fillers:
            filler.close()
    assert error.value.sent is False


@pytest.mark.parametrize(
    "parts",
    [
        pytest.param((), id="hangs up"),
        pytest.param((b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n123",), id="hangs up in the middle"),
        pytest.param((b"not http\r\n\r\n",), id="speaks something else"),
        pytest.param(
            (b"HTTP/1.1 200 OK\r\nContent-Type: application/msgpack\r\nContent-Length: 1\r\n\r\n\xc1",),
            id="not msgpack",
        ),
        pytest.param(
            (b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 1\r\n\r\n{",), id="not JSON"
        ),
    ],
)
async def test_request_without_a_valid_response_is_reported_as_sent(
    peers: PeerClient, parts: tuple[bytes, ...]
) -> None:
    async with raw_server(*parts) as address:
        with pytest.raises(PeerUnreachable) as error:
            await peers.call("POST", address, "/", {}, seconds=HUNG)
    assert error.value.sent is True
    assert TOKEN not in str(error.value)
    assert (peers.requests, failed(peers)) == (1, {"broken": 1})


@pytest.mark.parametrize("parts", [(), (b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n123",)], ids=["at all", "whole"])
async def test_timeout_covers_the_whole_response(peers: PeerClient, parts: tuple[bytes, ...]) -> None:
    async with raw_server(*parts, hang=True) as address:
        with pytest.raises(PeerUnreachable, match=r"no response within 0\.05 s") as error:
            await peers.call("GET", address, "/", seconds=0.05)
    assert error.value.sent is True
    assert (peers.requests, failed(peers)) == (1, {"timeout": 1})


async def test_fetch_returns_the_complete_body_or_raises(peers: PeerClient) -> None:
    async with raw_server(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc") as address:
        assert await peers.fetch(address, "/", seconds=HUNG) == b"abc"
    async with raw_server(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nabc") as address:
        with pytest.raises(PeerUnreachable):
            await peers.fetch(address, "/", seconds=HUNG)
    async with raw_server(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n") as address:
        with pytest.raises(PeerRefused):
            await peers.fetch(address, "/", seconds=HUNG)
    assert (peers.requests, failed(peers)) == (3, {"broken": 1, "refused": 1})


@pytest.mark.parametrize(
    ("kind", "raw", "value"),
    [
        (PACKED, msgpack.packb({1: "x"}), {1: "x"}),
        ("application/problem+json", b'{"detail": "x"}', {"detail": "x"}),
        ("text/html", b"<html>", None),
    ],
)
def test_unpack_decodes_by_content_type(kind: str, raw: bytes, value: Any) -> None:
    assert unpack(kind, raw) == value
