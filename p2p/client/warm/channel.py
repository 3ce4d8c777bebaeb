"""A connection to a worker's port, through any node. `wire` defines the data.

The nodes provide TLS, check that the caller owns the job, and relay to nodes that accept no connections.
"""

from __future__ import annotations

import threading
from contextlib import ExitStack
from http import HTTPStatus
from typing import Any

from coordination.http.connection import Connection
from coordination.http.endpoint import NETWORK_ERRORS
from coordination.http.link import LinkBroken, LinkRefused
from coordination.http.ports import JobPort, PortLink
from p2p.client.warm import wire

CHUNK_BYTES = 512 << 10
SILENCE_SECONDS = 5 * wire.BEAT_SECONDS


class Broken(Exception):
    """The connection is lost. The worker may still be running."""


class NotSent(Broken):
    """The connection was already closed, so the message did not arrive."""


class WorkerChannel:
    """One thread receives, and any thread may send. Raises Broken, and the errors of `Connection.stream`."""

    def __init__(self, connection: Connection, ports: dict[str, Any], port: int, secret: bytes) -> None:
        """`ports` is the response to ``GET /jobs/ID/ports``."""
        self._link = PortLink(connection.port_address(), JobPort(ports["node"], ports["job"], ports["attempt"], port))
        self._sending, self._decoder = threading.Lock(), wire.Decoder()
        with ExitStack() as stack:
            stack.callback(self._link.close)
            self._stream = stack.enter_context(connection.stream(self._link.path, silence=SILENCE_SECONDS))
            self._authenticate(secret)
            self._stack = stack.pop_all()

    def _authenticate(self, secret: bytes) -> None:
        while len(self._decoder.buffer) < len(wire.BANNER):
            self._read()
        if self._decoder.buffer != wire.BANNER:
            raise Broken("another program of the job listens on this port")
        self._decoder.buffer.clear()
        self._write(secret)

    def send(self, *message: Any) -> None:
        self._write(wire.encode(*message))

    def receive(self) -> wire.Message:
        while (message := self._decoder.next()) is None:
            self._read()
        return message

    def close(self) -> None:
        self._link.end()
        with self._sending:
            self._stack.close()

    def _write(self, data: bytes) -> None:
        with self._sending:
            try:
                for start in range(0, len(data), CHUNK_BYTES):
                    self._link.send(data[start : start + CHUNK_BYTES], retry=False)
            except LinkRefused as error:
                raise (NotSent if error.status == HTTPStatus.NOT_FOUND else Broken)(str(error)) from None
            except LinkBroken as error:
                raise Broken(str(error)) from None

    def _read(self) -> None:
        try:
            data = self._stream.read1(CHUNK_BYTES)
        except NETWORK_ERRORS as error:
            raise Broken(str(error)) from None
        if not data:
            raise Broken("the worker has closed the connection")
        self._decoder.buffer += data
