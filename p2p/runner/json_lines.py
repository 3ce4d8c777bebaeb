"""A blocking connection that carries lines of JSON over a Unix socket."""

from __future__ import annotations

import json
import socket
from typing import Any

from p2p.runner.linux.processes import peer_of


class JsonLinesChannel:
    def __init__(self, connection: socket.socket) -> None:
        self.socket, self.peer, self._buffer = connection, peer_of(connection), b""

    def send(self, message: Any) -> None:
        """Ignores a closed connection, which the next `receive` reports."""
        try:
            self.socket.sendall(json.dumps(message).encode() + b"\n", socket.MSG_NOSIGNAL)
        except OSError:
            return

    @property
    def has_message(self) -> bool:
        return b"\n" in self._buffer

    def receive(self) -> Any:
        """The next message, or None once the connection is closed. Blocks."""
        while not self.has_message:
            try:
                data = self.socket.recv(1 << 16)
            except OSError:
                return None
            if not data:
                return None
            self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        return json.loads(line)
