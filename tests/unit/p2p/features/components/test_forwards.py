"""A forward over a real WebSocket, compared with a direct connection to the same server."""

from __future__ import annotations

import asyncio
import hashlib
import os
import random
import socket
import struct
import subprocess
from contextlib import closing, suppress
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from coordination.leader.components.readiness import DIRECT, DOWN, FORWARD, UNKNOWN, NeededPort
from p2p.api.server.byte_streams import BROKEN, OverWebSocket
from p2p.features.components.connections import ForwardedConnection, set_up
from p2p.features.components.forwards import Forward, check_free
from p2p.features.components.gate import StartGate
from p2p.system.tasks import cancel_all
from p2p.worker.inspection.ports import listening
from tests.support.accounts import NOBODY, SOMEBODY, needs_root, socket_of
from tests.support.ports import free_port

SIZES = (0, 1, 4, 1_000, 65_536, (256 << 10) - 1, 256 << 10, (256 << 10) + 1, 3_000_000)


class Wire:
    """A forward on `target.port` that leads to `listener`."""

    def __init__(self):
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=100)
        self.listener.setblocking(False)
        self.target = NeededPort(free_port(), "server", "j", 1, "n", FORWARD)
        self.forward = Forward(self.connect, self.on_interrupt, lambda uid: asyncio.sleep(0, True))
        self.interrupted, self.may_reset = asyncio.Event(), asyncio.Event()
        self.requests, self.refusals = [], 0

    def listens(self):
        return any(listener.port == self.target.port for listener in listening([os.getpid()]))

    async def on_interrupt(self):
        self.interrupted.set()
        await self.may_reset.wait()

    async def connect(self, target):
        return OverWebSocket(await self.session.ws_connect(self.url))

    async def serve(self, request):
        self.requests.append(request)
        response = web.WebSocketResponse(compress=False)
        await response.prepare(request)
        self.refusals -= 1
        if self.refusals < 0:
            with socket.create_connection(self.listener.getsockname()) as local, suppress(*BROKEN):
                set_up(local)
                connection = ForwardedConnection(OverWebSocket(response), local)
                await connection.accept()
                await connection.carry()
        return response

    async def pair(self, *, direct=False):
        """The sockets of a client and of the server."""
        client = socket.create_connection(self.listener.getsockname() if direct else ("localhost", self.target.port))
        client.setblocking(False)
        return client, (await asyncio.get_running_loop().sock_accept(self.listener))[0]


@pytest.fixture
async def wire():
    wire, app = Wire(), web.Application()
    app.router.add_get("/", wire.serve)
    with wire.listener:
        async with TestServer(app) as server, aiohttp.ClientSession() as wire.session:
            wire.url = server.make_url("/")
            await wire.forward.point_to(wire.target)
            yield wire
            await wire.forward.close()


async def read_all(end):
    """A digest of what arrived, or "reset"."""
    digest = hashlib.sha256()
    try:
        while data := await asyncio.get_running_loop().sock_recv(end, 1 << 20):
            digest.update(data)
    except ConnectionResetError:
        return "reset"
    return digest.hexdigest()


async def write_all(end, seed):
    rng = random.Random(seed)
    for size in rng.choices(SIZES, k=rng.randrange(4)):
        await asyncio.get_running_loop().sock_sendall(end, rng.randbytes(size))


async def act(end, role, seed):
    """Plays one side of a conversation, and returns what it has read."""

    async def write_and_end():
        await write_all(end, seed)
        end.shutdown(socket.SHUT_WR)

    with end:
        if role == "both":
            return (await asyncio.gather(read_all(end), write_and_end()))[0]
        if role == "asks":
            await write_and_end()
        read = await read_all(end) if role in ("asks", "responds", "reads") else None
        if role in ("responds", "writes"):
            await write_all(end, seed)
        if role == "resets":
            end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        return read


async def test_generated_conversations_match_a_direct_connection(wire):
    kinds = [("both", "both"), ("asks", "responds"), ("writes", "reads"), ("resets", "reads")]
    roles = [*kinds, *(kind[::-1] for kind in kinds)] * 5

    async def outcomes(direct):
        pairs = [await wire.pair(direct=direct) for _ in roles]
        sides = zip(sum(pairs, ()), sum(roles, ()), strict=True)
        return await asyncio.gather(*(act(end, role, seed) for seed, (end, role) in enumerate(sides)))

    assert await outcomes(direct=False) == await outcomes(direct=True)
    await asyncio.gather(*wire.forward.connections)  # none is left open
    assert not wire.interrupted.is_set()


@needs_root
async def test_port_responds_only_to_the_jobs_accounts_and_delivers_what_a_closed_client_sent(wire):
    loop, job_user = asyncio.get_running_loop(), 65532
    worker = SimpleNamespace(allocations=SimpleNamespace(node="n"), runner=SimpleNamespace(runner_pid=None))
    gate, key = StartGate(worker, None, wire.connect), ("j", wire.target.port)

    def client_of(uid):
        client = socket_of(uid)
        client.connect(("127.0.0.1", wire.target.port))
        client.setblocking(False)
        return client

    await wire.forward.close()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, user=SOMEBODY) as changed, closing(changed.stdin):
        job = SimpleNamespace(key=("j", 1), pid=changed.pid, user=SimpleNamespace(uid=job_user), ended=False)
        job.spec = SimpleNamespace(component={"job": "j"})
        gate.watch(job)
        gate._attempts[job.key].needed = {key: wire.target}
        assert await gate._provide(key, wire.target)
        for uid in (0, job_user, SOMEBODY):
            with client_of(uid) as client, (await loop.sock_accept(wire.listener))[0] as server:
                server.send(b"model")
                assert await loop.sock_recv(client, 5) == b"model"
        for size in (1, 1 << 20):  # the larger one is still being sent after the close
            with client_of(job_user) as client:
                sent = client.send(bytes(size))
            with (await loop.sock_accept(wire.listener))[0] as server:
                assert await read_all(server) == hashlib.sha256(bytes(sent)).hexdigest()
        with client_of(NOBODY) as client:
            accepting = asyncio.create_task(loop.sock_accept(wire.listener))
            reading = asyncio.create_task(read_all(client))
            done, waiting = await asyncio.wait([accepting, reading], return_when=asyncio.FIRST_COMPLETED)
            await cancel_all(waiting)
        await gate.stop()
    assert done == {reading} and reading.result() == "reset"


async def test_writer_is_held_back_by_a_reader_that_does_not_read(wire):
    client, server = await wire.pair()
    other_client, other_server = await wire.pair()
    loop, sent = asyncio.get_running_loop(), 0
    with client, server, other_client, other_server:
        for _ in range(300):  # each round trip on the other connection lets the forward run
            with suppress(BlockingIOError):
                sent += client.send(bytes(1 << 20))
            other_client.send(b"x")
            await loop.sock_recv(other_server, 1)
        assert sent < 64 << 20


async def test_writer_learns_that_the_reader_has_closed(wire):
    client, server = await wire.pair()
    server.close()
    with client, pytest.raises(ConnectionError):
        while True:
            await asyncio.get_running_loop().sock_sendall(client, bytes(1_000))
            await asyncio.sleep(0)
    assert not wire.interrupted.is_set()


async def test_broken_stream_resets_the_client_only_after_the_interruption_is_handled(wire):
    client, server = await wire.pair()
    with client, server:
        server.send(b"x")
        await asyncio.get_running_loop().sock_recv(client, 1)
        reading = asyncio.create_task(read_all(client))
        wire.requests[0].transport.abort()
        await wire.interrupted.wait()
        assert await read_all(server) == "reset"
        other_client, other_server = await wire.pair()  # takes longer than a reset would
        await asyncio.gather(act(other_client, "asks", 1), act(other_server, "responds", 2))
        assert not reading.done()
        wire.may_reset.set()
        assert await reading == "reset"


async def test_stream_probes_an_idle_peer(wire):
    async with wire.session.ws_connect(wire.url) as connection:
        OverWebSocket(connection).keep_alive()
        assert connection.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 10


async def test_connection_waits_until_the_other_node_accepts_it(wire):
    wire.refusals = 2
    client, server = await wire.pair()
    assert "reset" not in await asyncio.gather(act(client, "asks", 1), act(server, "responds", 2))
    assert not wire.interrupted.is_set()


async def test_program_that_is_being_stopped_does_not_wait_for_a_server_that_is_gone(wire):
    wire.refusals, wire.forward.is_patient = 1, False
    with socket.create_connection(("localhost", wire.target.port)) as client:
        client.setblocking(False)
        accepting = asyncio.create_task(asyncio.get_running_loop().sock_accept(wire.listener))
        reading = asyncio.create_task(read_all(client))
        done, waiting = await asyncio.wait([accepting, reading], return_when=asyncio.FIRST_COMPLETED)
        await cancel_all(waiting)
    assert done == {reading} and reading.result() == "reset"


async def test_connections_outlast_the_listener_but_not_the_attempt(wire):
    client, server = await wire.pair()
    with client, server:
        await wire.forward.point_to(wire.target._replace(mode=UNKNOWN))
        assert wire.listens()
        await wire.forward.point_to(wire.target._replace(mode=DOWN))
        assert not wire.listens()
        server.send(b"x")
        assert await asyncio.get_running_loop().sock_recv(client, 1) == b"x"
        await wire.forward.point_to(wire.target._replace(mode=DIRECT, attempt=2))
        assert await read_all(client) == "reset"


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
@pytest.mark.parametrize("mode", [FORWARD, DOWN])
async def test_foreign_server_on_either_loopback_address_takes_the_port(wire, host, mode):
    await wire.forward.close()
    try:
        foreign = socket.create_server((host, wire.target.port), family=socket.getaddrinfo(host, 0)[0][0])
    except OSError:
        pytest.skip("this machine has no IPv6")
    with foreign, pytest.raises(OSError, match="in use"):
        await wire.forward.point_to(wire.target._replace(mode=mode))
    assert not wire.listens()


def test_connection_in_time_wait_does_not_take_a_port():
    port = free_port()
    with socket.create_server(("127.0.0.1", port)) as listener, socket.create_connection(("127.0.0.1", port)):
        listener.accept()[0].close()
    check_free(port)


def test_server_with_several_sockets_has_all_their_addresses():
    port = free_port()
    with socket.create_server(("127.0.0.1", port)), socket.create_server(("127.0.0.2", port)):
        (found,) = (listener for listener in listening([os.getpid()]) if listener.port == port)
    assert sorted(found.hosts) == ["127.0.0.1", "127.0.0.2"]
