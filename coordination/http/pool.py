"""The open connections that no request is using. A new connection to a far node costs two round trips.

A connection belongs to one thread from `ConnectionPool.take` until `ConnectionPool.give_back`. It may have died while
it was idle, in a way that shows only when it is used. The caller therefore repeats a request if
`ConnectionPool.was_stale`, and sends one that it must not repeat on a `new` connection.
"""

from __future__ import annotations

import http.client
import os
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field

from coordination.http.endpoint import Endpoint

MAX_IDLE_CONNECTIONS = 16
MAX_IDLE_SECONDS = 50.0  # a node closes an idle connection after 75 s, and many proxies after 60 s
RECENT_SECONDS = 4.0  # no server or NAT forgets a connection this soon

Open = Callable[[], http.client.HTTPConnection]


@dataclass(eq=False)
class _Spare:
    """A connection that is idle, or is being opened."""

    node: Endpoint
    connection: http.client.HTTPConnection | None = None
    is_used: bool = False
    error: Exception | None = None
    opening: threading.Thread | None = None
    since: float = field(default_factory=time.time)  # the monotonic clock stops while a laptop sleeps

    @property
    def idle_seconds(self) -> float:
        return abs(time.time() - self.since)

    def open(self, connect: Open) -> None:
        try:
            self.connection = connect()
        except Exception as error:  # `ConnectionPool.take` raises it
            self.error = error
        self.since = time.time()

    def __del__(self) -> None:
        if self.connection is not None:
            self.connection.close()


class ConnectionPool:
    """Thread-safe. Its connections are closed when it is collected."""

    def __init__(self) -> None:
        self._empty()
        _pools.add(self)

    def take(self, node: Endpoint, connect: Open, *, new: bool = False) -> http.client.HTTPConnection:
        """An idle connection, one that is being opened, or else the result of `connect`. A `new` one was opened a
        moment ago and has carried no request. Raises as `connect` does."""
        while spare := self._claim(node, new=new):
            if spare.opening is not None and spare.opening.is_alive():
                spare.opening.join()
                if spare.error is not None:
                    self.discard(node)
                    raise spare.error
            connection = spare.connection
            limit_seconds = RECENT_SECONDS if new else MAX_IDLE_SECONDS
            if connection is not None and spare.idle_seconds < limit_seconds and _is_open(connection.sock):
                spare.connection = None
                if spare.is_used or spare.idle_seconds >= RECENT_SECONDS:
                    self._idle_seconds[connection] = spare.idle_seconds
                return connection
        return connect()

    def give_back(self, connection: http.client.HTTPConnection, *, used: bool = True) -> None:
        """Keep a connection whose last response was read completely."""
        if connection.sock is None:
            return
        with self._lock:
            self._spares.append(_Spare(node_of(connection), connection, used or connection in self._idle_seconds))
            del self._spares[:-MAX_IDLE_CONNECTIONS]

    def open_ahead(self, node: Endpoint, connect: Open, count: int) -> None:
        """Open connections in the background, until there are `count` spare ones to the node."""
        with self._lock:
            for _ in range(self.count(node), count):
                self.open(node, connect)

    def open(self, node: Endpoint, connect: Open) -> None:
        """Open one more connection in the background."""
        spare = _Spare(node)
        spare.opening = threading.Thread(target=spare.open, args=(connect,), name="p2p-connect", daemon=True)
        spare.opening.start()
        with self._lock:
            self._spares.insert(0, spare)

    def count(self, node: Endpoint) -> int:
        with self._lock:
            return sum(spare.node == node for spare in self._spares)

    def was_stale(self, connection: http.client.HTTPConnection, error: Exception) -> bool:
        """Whether a new connection may succeed where this one failed. The node's spare connections are closed, because
        they have probably met the same fate."""
        self.discard(node_of(connection))
        idle_seconds = self._idle_seconds.pop(connection, None)
        if idle_seconds is None:
            return False
        is_node_slow = isinstance(error, TimeoutError) and error.errno is None  # the kernel's own timeout has a number
        return idle_seconds >= RECENT_SECONDS or not is_node_slow

    def discard(self, node: Endpoint) -> None:
        with self._lock:
            self._spares[:] = [spare for spare in self._spares if spare.node != node]

    def _claim(self, node: Endpoint, *, new: bool) -> _Spare | None:
        """The connection that was used last has the largest congestion window."""
        with self._lock:
            for spare in reversed(self._spares):
                if spare.node == node and not (new and spare.is_used):
                    self._spares.remove(spare)
                    return spare
        return None

    def _empty(self) -> None:
        self._lock = threading.RLock()
        self._spares: list[_Spare] = []
        # How long each reused connection was idle before it was taken.
        self._idle_seconds = weakref.WeakKeyDictionary[http.client.HTTPConnection, float]()
        weakref.finalize(self, self._spares.clear)  # before the collector reports the sockets as unclosed


def node_of(connection: http.client.HTTPConnection) -> Endpoint:
    """Equal to the endpoint that opened the connection."""
    return Endpoint(connection.host, connection.port)


def _is_open(sock: socket.socket) -> bool:
    """Whether the node has neither closed the socket nor sent data. The read consumes TLS session tickets."""
    timeout = sock.gettimeout()
    try:
        sock.setblocking(False)
        sock.recv(1)
    except (BlockingIOError, ssl.SSLWantReadError):
        sock.settimeout(timeout)
        return True
    except OSError:
        pass
    return False


def _forget_inherited() -> None:
    """A forked process must not share its parent's sockets. Closing its own descriptors sends nothing."""
    for pool in _pools:
        pool._spares.clear()
        pool._empty()


_pools = weakref.WeakSet[ConnectionPool]()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_inherited)
