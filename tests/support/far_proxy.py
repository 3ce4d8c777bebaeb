"""A loopback proxy that counts a command's connections and sequential round trips, including TCP and TLS handshakes.

A fixed delay would not do. On a busy machine, the second of two concurrent requests can be sent after the first one's
response has arrived, and the two then look sequential. The proxy therefore imitates a link that is slower than any
computation: it holds all responses until the client, the nodes and their jobs are asleep, and then delivers them
together. Load makes such a round longer, and does not change what is sent in it.

The client must be a child process of the test. A client that sends requests on a timer has no stable count.
"""

from __future__ import annotations

import selectors
import socket
import threading
from collections.abc import Iterator, Sequence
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
        self._runners: list[int] = []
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
        self._runners = [process.pid for process in runner_and_jobs(*self._nodes)]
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
        """Return once no thread has run between two looks, and none has left bytes for the proxy."""
        while not self._stopped.is_set():
            if self._relay(LOOK_SECONDS):
                continue
            before = _sleeping_threads(self._runners)
            if before is not None and not self._relay(0) and before == _sleeping_threads(self._runners):
                return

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


def _sleeping_threads(others: Sequence[int]) -> dict[str, list[bytes]] | None:
    """The context switches of each thread in this process's descendants, and in `others` and theirs. None if one of
    the threads is runnable or waits for a disk."""
    switches = {}
    pending = [*map(str, others)]
    for thread in Path("/proc/self/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            pending += (thread / "children").read_text().split()
    while pending:
        with suppress(FileNotFoundError, ProcessLookupError):
            for thread in Path("/proc", pending.pop(), "task").iterdir():
                status = (thread / "status").read_bytes()
                if b"State:\tR" in status or b"State:\tD" in status:
                    return None
                switches[thread.name] = status.split(b"ctxt_switches")[1:]
                pending += (thread / "children").read_text().split()
    return switches


class FarLaptop:
    """A user whose login leads through `proxy`. Requests that a test sends to `node` itself are not counted."""

    def __init__(self, node: NodeProcess, proxy: FarProxy, variables: dict[str, str]) -> None:
        self.node = node
        self.proxy = proxy
        self.variables = variables

    def p2pctl(self, *words: object, **options: Any) -> tuple[Said, Counts]:
        """Run a command, with the options of `tests.support.cli.p2pctl`."""
        counts = self.proxy.start_counting()
        return p2pctl(*words, **(self.variables | options)), counts


@contextmanager
def far_login(folder: Path, delay_seconds: float = DELAY_SECONDS, **settings: Any) -> Iterator[FarLaptop]:
    """Start a node with TLS and these settings, and log in to it through a proxy."""
    variables = {f"XDG_{kind}_HOME": str(folder / "laptop" / kind.lower()) for kind in ("CONFIG", "STATE", "CACHE")}
    with secured_node(folder / "n1", **settings) as node, FarProxy([node], delay_seconds) as proxy:
        contexts.save("far", proxy.urls, TOKEN, Path(node.settings["tls_ca"]).read_text(), env=variables)
        yield FarLaptop(node, proxy, variables)
