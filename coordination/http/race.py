"""Connects to whichever of several nodes accepts first, after a head start for the preferred one.

Only TCP handshakes compete. Kernels complete them, so a busy node or a busy client does not change the winner, and
the losers are sent no data.
"""

from __future__ import annotations

import os
import selectors
import socket
import time
from collections.abc import Sequence
from contextlib import suppress

from coordination.http.endpoint import Endpoint


class Race:
    """`entrants` are the nodes in order of preference, each with the seconds for which it lets the first one try alone.
    If that one fails sooner, the next takes its place. `was_contested` is whether a head start ran out."""

    def __init__(self, entrants: Sequence[tuple[Endpoint, float]]) -> None:
        self.errors: dict[Endpoint, Exception] = {}
        self.was_contested = False
        self._waiting = dict(entrants)
        self._connecting: dict[socket.socket, Endpoint] = {}

    def run(self, seconds: float) -> tuple[Endpoint, socket.socket] | None:
        """The winner with its socket, or None if all nodes have `errors`. Each gets at least `seconds`."""
        began = last_start = time.monotonic()
        try:
            while self._waiting or self._connecting:
                if not self._connecting:
                    self._start(next(iter(self._waiting)))
                    began = last_start = time.monotonic()
                    continue
                next_node = min(self._waiting, key=self._waiting.__getitem__, default=None)
                until = last_start + seconds if next_node is None else began + self._waiting[next_node]
                if sock := self._next_finished(until):
                    if self._is_connected(sock):
                        return self._connecting.pop(sock), sock
                elif next_node is None:
                    self.errors |= dict.fromkeys(self._connecting.values(), TimeoutError())
                    break
                else:
                    self.was_contested = True
                    self._start(next_node)
                    last_start = time.monotonic()
            return None
        finally:
            for sock in self._connecting:
                sock.close()

    def _start(self, node: Endpoint) -> None:
        del self._waiting[node]
        try:
            addresses = socket.getaddrinfo(node.host, node.port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            self.errors[node] = error
            return
        for family, kind, protocol, _, address in addresses:
            sock = None
            try:
                sock = socket.socket(family, kind, protocol)
                sock.setblocking(False)
                with suppress(BlockingIOError):
                    sock.connect(address)
                self._connecting[sock] = node
            except OSError as error:
                self._fail(node, sock, error)
        if node in self._connecting.values():
            self.errors.pop(node, None)

    def _next_finished(self, until: float) -> socket.socket | None:
        """Of several sockets that have connected or failed, the one that started first."""
        with selectors.DefaultSelector() as selector:
            for sock in self._connecting:
                selector.register(sock, selectors.EVENT_WRITE)
            finished = [key.fileobj for key, _ in selector.select(max(until - time.monotonic(), 0))]
        return next((sock for sock in self._connecting if sock in finished), None)

    def _is_connected(self, sock: socket.socket) -> bool:
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            self._fail(self._connecting.pop(sock), sock, OSError(code, os.strerror(code)))
        return not code

    def _fail(self, node: Endpoint, sock: socket.socket | None, error: OSError) -> None:
        if sock is not None:
            sock.close()
        if node not in self._connecting.values():  # a host name can have several addresses
            self.errors[node] = error
