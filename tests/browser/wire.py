"""A TCP proxy between the browser and a node, with which a test can break all connections and restore them."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator
from types import TracebackType
from typing import Self

from tests.support.nodes import NodeProcess

LISTEN_SECONDS = 0.1


class Wire:
    """Forwards its own port to a node's. The browser connects to `end`."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(LISTEN_SECONDS)
        self._held: set[socket.socket] = set()
        self._lock, self._over, self._whole = threading.Lock(), threading.Event(), threading.Event()
        self._whole.set()
        self._threads = [threading.Thread(target=self._accept, name="wire")]
        self.end = NodeProcess(node.folder, node_id=node.node_id)
        self.end.port = self._listener.getsockname()[1]

    def __enter__(self) -> Self:
        self._threads[0].start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._over.set()
        self.cut()
        for thread in self._threads:
            thread.join()
        self._listener.close()

    def cut(self) -> None:
        """Closes all connections, and rejects new ones until `restore`."""
        self._whole.clear()
        with self._lock:
            for connection in self._held:
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def restore(self) -> None:
        self._whole.set()

    def _accept(self) -> None:
        while not self._over.is_set():
            try:
                near, _ = self._listener.accept()
            except TimeoutError:
                continue
            if not self._whole.is_set():
                near.close()
                continue
            near.settimeout(None)
            far = socket.create_connection((self._node.host, self._node.port))
            with self._lock:
                self._held |= {near, far}
            for source, sink in ((near, far), (far, near)):
                thread = threading.Thread(target=self._pass, args=(source, sink), name="wire")
                self._threads.append(thread)
                thread.start()

    def _pass(self, source: socket.socket, sink: socket.socket) -> None:
        for chunk in _chunks(source):
            try:
                sink.sendall(chunk)
            except OSError:
                break
        with self._lock, contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
        with self._lock:
            self._held.discard(source)
            source.close()


def _chunks(source: socket.socket) -> Iterator[bytes]:
    with contextlib.suppress(OSError):
        while chunk := source.recv(65_536):
            yield chunk
