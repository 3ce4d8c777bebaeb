"""A loopback proxy that counts a command's connections and sequential round trips, including TCP and TLS handshakes.

A fixed delay would not do. On a busy machine, the second of two concurrent requests can be sent after the first one's
response has arrived, and the two then look sequential. The proxy therefore imitates a link that is slower than any
computation: it holds all responses until the client, the nodes and their jobs are asleep, and then delivers them
together. Load makes such a round longer, and does not change what is sent in it.

The client must be a child of the test, which a fork of `tests.support.forked` is not. Its count is exact if it awaits
all concurrent requests before it sends more. A bound needs a margin if the client has independent chains of requests,
which a node that stays busy can put out of step, or if it sends requests on a timer.
"""

from __future__ import annotations

import os
import selectors
import socket
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from config import contexts
from tests.support.cli import Said, p2pctl
from tests.support.nodes import NodeProcess, runner_and_jobs
from tests.support.ports import free_port
from tests.support.secured import TOKEN, secured_node

DELAY_SECONDS = 0.03  # longer than the timers with which a node batches its work
BUSY_NODE_SECONDS = 1.5  # a node has timers, so it may never be seen asleep; the client must not time out
LOOK_SECONDS = 0.005
CHUNK_BYTES = 1 << 18


@dataclass
class Counts:
    """`round_trips` is the longest chain of exchanges. A request on a new TLS connection takes three."""

    connections: int = 0
    round_trips: int = 0
    trace: list[str] = field(default_factory=list)


@dataclass
class _Direction:
    """The bytes on their way from one socket to another."""

    source: socket.socket
    target: socket.socket
    held: bytearray = field(default_factory=bytearray)
    released: bytearray = field(default_factory=bytearray)
    has_received: bool = False
    source_closed: bool = False
    close_released: bool = False

    @property
    def is_waiting(self) -> bool:
        return bool(self.held) or self.source_closed != self.close_released

    def receive(self) -> None:
        try:
            chunk = self.source.recv(CHUNK_BYTES)
        except OSError:
            chunk = b""
        self.held += chunk
        self.has_received = True
        self.source_closed = not chunk

    def release(self) -> None:
        self.released += self.held
        self.held.clear()
        self.close_released = self.source_closed

    def send(self) -> None:
        try:
            while self.released:
                del self.released[: self.target.send(self.released)]
            if self.close_released:
                self.target.shutdown(socket.SHUT_WR)
        except BlockingIOError:
            pass
        except OSError:
            self.released.clear()


class _Connection:
    """A client's connection. A response belongs to the round trip after the one that preceded its request, so the
    later parts of a stream add none."""

    def __init__(self, client: socket.socket, node: socket.socket, counts: Counts) -> None:
        counts.connections += 1
        self.up = _Direction(client, node)
        self.down = _Direction(node, client)
        self._counts = counts
        self._number = counts.connections
        self._round_trip = counts.round_trips + 1
        self._is_established = False
        self._note("opens")

    @property
    def is_waiting(self) -> bool:
        return not self._is_established or self.down.is_waiting

    @property
    def awaits_first_response(self) -> bool:
        """A node responds to the start of a TLS handshake as soon as it can."""
        is_open = self._is_established and not self.up.source_closed
        return is_open and self.up.has_received and not self.down.has_received

    def forward(self) -> None:
        if self._is_established:
            if self.up.held:
                self._round_trip = self._counts.round_trips + 1
                self._note(f"sends {len(self.up.held)} bytes")
            self.up.release()
        self.up.send()
        self.down.send()

    def finish_round(self) -> None:
        responds = bool(self.down.held) or not self._is_established
        if responds and not self.up.source_closed:
            self._counts.round_trips = max(self._counts.round_trips, self._round_trip)
        self._is_established = True
        self.down.release()

    def close(self) -> None:
        self.up.source.close()
        self.down.source.close()

    def _note(self, event: str) -> None:
        self._counts.trace.append(f"round trip {self._round_trip}: connection {self._number} {event}")


class FarProxy:
    """A context manager that serves each of the running `nodes` at one of its `urls`."""

    def __init__(self, nodes: Sequence[NodeProcess], delay_seconds: float = DELAY_SECONDS) -> None:
        self.urls: list[str] = []
        self._nodes = nodes
        self._delay_seconds = delay_seconds
        self._counts = Counts()
        self._node_pids: list[int] = []
        self._earlier_children = _own_children()
        self._listeners: list[socket.socket] = []
        self._connections: list[_Connection] = []
        self._selector = selectors.DefaultSelector()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._serve, name="far-proxy", daemon=True)

    def __enter__(self) -> Self:
        for node in self._nodes:
            port = free_port()
            listener = socket.create_server(("127.0.0.1", port))
            self._listeners.append(listener)
            self._selector.register(listener, selectors.EVENT_READ, node)
            self.urls.append(node.url.replace(node.address, f"127.0.0.1:{port}"))
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()
        for resource in (*self._connections, *self._listeners, self._selector):
            resource.close()

    def start_counting(self) -> Counts:
        """Return the counts of the connections that are opened from now until the next call."""
        processes = [node.process for node in self._nodes] + runner_and_jobs(*self._nodes)
        self._node_pids = [process.pid for process in processes]
        self._counts = Counts()
        return self._counts

    def _serve(self) -> None:
        while not self._stopped.is_set():
            self._relay(LOOK_SECONDS)
            if any(connection.is_waiting for connection in self._connections):
                self._relay_until_idle()
                self._stopped.wait(self._delay_seconds)
                self._relay_until_idle()
                for connection in self._connections:
                    connection.finish_round()

    def _relay_until_idle(self) -> None:
        until = time.monotonic() + BUSY_NODE_SECONDS
        while not self._stopped.is_set():
            if self._relay(LOOK_SECONDS):
                until = time.monotonic() + BUSY_NODE_SECONDS
            elif self._have_nodes_responded(until) and self._are_clients_idle():
                return

    def _have_nodes_responded(self, until: float) -> bool:
        if any(connection.awaits_first_response for connection in self._connections):
            return False
        return time.monotonic() > until or _sleeping_threads(self._node_pids) is not None

    def _are_clients_idle(self) -> bool:
        """Whether no thread has run between two looks, and none has left bytes for the proxy."""
        clients = _own_children() - self._earlier_children
        before = _sleeping_threads(clients)
        return before is not None and not self._relay(0) and before == _sleeping_threads(clients)

    def _relay(self, seconds: float) -> bool:
        """Move the bytes that may move, and return whether anything arrived."""
        ready = self._selector.select(seconds)
        for key, _ in ready:
            if isinstance(key.data, NodeProcess):
                self._accept(key.fileobj, key.data)
                continue
            key.data.receive()
            if key.data.source_closed:
                self._selector.unregister(key.fileobj)
        for connection in list(self._connections):
            connection.forward()
            if connection.up.source_closed and connection.down.source_closed:
                connection.close()
                self._connections.remove(connection)
        return bool(ready)

    def _accept(self, listener: Any, node: NodeProcess) -> None:
        client, _ = listener.accept()
        try:
            upstream = socket.create_connection((node.host, node.port))
        except OSError:
            client.close()
            return
        connection = _Connection(client, upstream, self._counts)
        self._connections.append(connection)
        for direction in (connection.up, connection.down):
            direction.source.setblocking(False)
            direction.source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._selector.register(direction.source, selectors.EVENT_READ, direction)


def _own_children() -> set[int]:
    """Those of the main thread, which runs the tests."""
    return _children(Path(f"/proc/self/task/{os.getpid()}"))


def _children(thread: Path) -> set[int]:
    return set(map(int, (thread / "children").read_bytes().split()))


def _sleeping_threads(pids: Iterable[int]) -> dict[str, list[bytes]] | None:
    """The context switches of each thread of these processes and their descendants. None if one of the threads is
    runnable, waits for a disk, or has just exited."""
    switches = {}
    pending = {pid for pid in pids if Path(f"/proc/{pid}").exists()}
    with suppress(FileNotFoundError, ProcessLookupError):
        while pending:
            for thread in Path(f"/proc/{pending.pop()}/task").iterdir():
                status = (thread / "status").read_bytes()
                if b"State:\tR" in status or b"State:\tD" in status:
                    return None
                switches[thread.name] = status.split(b"ctxt_switches")[1:]
                pending |= _children(thread)
        return switches
    return None


class FarLaptop:
    """A user whose login leads through `proxy`. Requests that a test sends to `node` itself are not counted."""

    def __init__(self, node: NodeProcess, proxy: FarProxy, variables: dict[str, str]) -> None:
        self.node = node
        self.proxy = proxy
        self.variables = variables

    def p2pctl(self, *words: object, **options: Any) -> tuple[Said, Counts]:
        """Run a command, with the options of `tests.support.cli.p2pctl`."""
        counts = self.proxy.start_counting()
        return p2pctl(*words, started=True, **(self.variables | options)), counts


@contextmanager
def far_login(folder: Path, delay_seconds: float = DELAY_SECONDS, **settings: Any) -> Iterator[FarLaptop]:
    """Start a node with TLS and these settings, and log in to it through a proxy."""
    variables = {f"XDG_{kind}_HOME": str(folder / "laptop" / kind.lower()) for kind in ("CONFIG", "STATE", "CACHE")}
    with secured_node(folder / "n1", **settings) as node, FarProxy([node], delay_seconds) as proxy:
        contexts.save("far", proxy.urls, TOKEN, Path(node.settings["tls_ca"]).read_text(), env=variables)
        yield FarLaptop(node, proxy, variables)
