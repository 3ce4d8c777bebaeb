"""Real and in-memory endpoints that record what they receive, so that tests can wait for events."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Protocol, TypeVar

from aiohttp import web

from p2p.cluster.transport.dialer import DialTiming
from p2p.cluster.transport.handshake import PATH
from p2p.cluster.transport.links import PeerLinks
from p2p.system.ids import NodeId, VoterId, node_of
from tests.support.in_memory.memory_transport import Hub, MemoryTransport
from tests.support.patience import HUNG
from tests.support.servers.serving import Served

T = TypeVar("T")
CLUSTER = "c1"
QUICK = replace(
    DialTiming(),
    backoff_min_seconds=0.01,
    backoff_max_seconds=0.05,
    close_seconds=0.2,
    proof_seconds=0.3,
    hello_seconds=1.0,
    connect_seconds=1.0,
)


class Inbox:
    """Records the callbacks of one transport. `until` waits for a condition on them."""

    def __init__(self) -> None:
        self.received: list[tuple[str, bytes]] = []
        self.hints: list[tuple[str, bool]] = []
        self.clones: list[str] = []
        self._news = asyncio.Event()

    def listen(self, transport: PeerLinks | MemoryTransport) -> None:
        transport.on_receive = lambda sender, payload: self._note(self.received, (sender, payload))
        transport.on_link = lambda node, up: self._note(self.hints, (node, up))
        if isinstance(transport, PeerLinks):
            transport.on_clone = lambda voter: self._note(self.clones, voter)

    def _note(self, where: list[Any], what: Any) -> None:
        where.append(what)
        self._news.set()

    @property
    def payloads(self) -> list[bytes]:
        return [payload for _, payload in self.received]

    async def until(self, enough: Callable[[], object]) -> None:
        async with asyncio.timeout(HUNG):
            while not enough():
                self._news.clear()
                await self._news.wait()

    async def wait_for(self, payload: bytes) -> None:
        await self.until(lambda: payload in self.payloads)

    async def count(self, wanted: int) -> None:
        await self.until(lambda: len(self.received) >= wanted)


async def turns(number: int = 3) -> None:
    """Runs a few iterations of the event loop."""
    for _ in range(number):
        await asyncio.sleep(0)


async def persist(act: Callable[[], object], enough: Callable[[], object], every: float = 0.01) -> None:
    """Repeats `act` until `enough` is true. Any single payload may be lost, so Raft retries in the same way."""
    async with asyncio.timeout(HUNG):
        while not enough():
            act()
            await asyncio.sleep(every)


class Endpoint:
    """A transport, its voter id and its recorded callbacks."""

    def __init__(self, transport: Any, voter: VoterId) -> None:
        self.transport = transport
        self.voter = voter
        self.inbox = Inbox()
        self.inbox.listen(transport)

    def send(self, to: Endpoint | str, payload: bytes, channel: Any = "control") -> None:
        self.transport.send(to.voter if isinstance(to, Endpoint) else VoterId(to), channel, payload)


class Network(Protocol):
    """Starts and stops endpoints."""

    async def start(self, voter: str) -> Endpoint: ...
    async def stop(self, endpoint: Endpoint) -> None: ...
    async def close(self) -> None: ...


class InMemory:
    def __init__(self) -> None:
        self.hub = Hub()
        self._started: list[Endpoint] = []

    async def start(self, voter: str) -> Endpoint:
        endpoint = Endpoint(self.hub.join(VoterId(voter)), VoterId(voter))
        await endpoint.transport.start()
        self._started.append(endpoint)
        return endpoint

    async def stop(self, endpoint: Endpoint) -> None:
        await endpoint.transport.stop()

    async def close(self) -> None:
        for endpoint in self._started:
            await endpoint.transport.stop()


class Server:
    """An HTTP server on loopback that serves only the link endpoint."""

    def __init__(self, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]) -> None:
        self._handler = handler
        self.port = 0
        self.authorizations: list[str | None] = []
        self._served: Served | None = None

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def start(self, port: int = 0) -> None:
        app = web.Application()
        app.router.add_get(PATH, self._handle)
        self._served = Served(app, port=port or self.port)
        await self._served.start()
        self.port = self._served.port

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        self.authorizations.append(request.headers.get("Authorization"))
        return await self._handler(request)

    async def stop(self) -> None:
        if self._served is not None:
            await self._served.stop()


class OverSockets:
    """Endpoints on real sockets. `addresses` takes the place of gossip."""

    def __init__(self) -> None:
        self.addresses: dict[NodeId, str] = {}
        self._servers: dict[Endpoint, Server] = {}
        self._boots = 0

    def links(self, voter: str, **more: Any) -> PeerLinks:
        """Returns links without a listening server."""
        self._boots += 1
        settings: dict[str, Any] = {"cluster": CLUSTER, "boot": f"boot{self._boots}", "timing": QUICK}
        return PeerLinks(voter=VoterId(voter), resolve=self.addresses.get, **(settings | more))

    async def start(self, voter: str, *, port: int = 0, hidden: bool = False, **more: Any) -> Endpoint:
        """Starts a listening node. With `hidden`, its address is not published."""
        endpoint = Endpoint(self.links(voter, **more), VoterId(voter))
        await self.listen(endpoint, port=port, hidden=hidden)
        return endpoint

    async def listen(self, endpoint: Endpoint, *, port: int = 0, hidden: bool = False) -> None:
        """Starts an existing endpoint."""
        server = self._servers[endpoint] = Server(endpoint.transport.serve)
        await server.start(port)
        if not hidden:
            self.addresses[node_of(endpoint.voter)] = server.address
        await endpoint.transport.start()

    async def start_outbound(self, voter: str, **more: Any) -> Endpoint:
        """Starts an outbound-only node."""
        endpoint = Endpoint(self.links(voter, **more), VoterId(voter))
        self._servers[endpoint] = Server(endpoint.transport.serve)
        await endpoint.transport.start()
        return endpoint

    def server(self, endpoint: Endpoint) -> Server:
        return self._servers[endpoint]

    async def stop(self, endpoint: Endpoint) -> None:
        await endpoint.transport.stop()
        await self._servers[endpoint].stop()

    async def close(self) -> None:
        for endpoint in self._servers:
            await self.stop(endpoint)


NETWORKS: dict[str, Callable[[], Network]] = {"memory": InMemory, "sockets": OverSockets}


def _sockets() -> set[str]:
    found = set()
    for entry in Path("/proc/self/fd").iterdir():
        try:
            target = str(entry.readlink())
        except OSError:
            continue  # the descriptor of the directory listing itself
        if target.startswith("socket:"):
            found.add(target)
    return found


@asynccontextmanager
async def nothing_leaks() -> AsyncIterator[None]:
    """Asserts that the block leaks no task or socket."""
    before, sockets = _tasks(), _sockets()
    yield
    for _ in range(100):
        if _tasks() <= before and _sockets() <= sockets:
            return
        await asyncio.sleep(0.01)  # sockets close a few loop iterations after close()
    assert _tasks() - before == set()
    assert _sockets() - sockets == set()


def _tasks() -> set[Any]:
    """Returns all tasks except the current one, which differs between a fixture's setup and teardown."""
    return asyncio.all_tasks() - {asyncio.current_task()}
