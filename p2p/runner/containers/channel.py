"""The connection between a keeper and the init of its container: lines of JSON on an abstract Unix socket."""

from __future__ import annotations

import json
import os
import socket
from typing import Any

from p2p.runner.linux.processes import peer_of

TERM_MAIN, TERM_OTHERS = "main", "others"  # the keeper's requests for SIGTERM; that for another signal is its number


class Channel:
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


def address(name: str) -> str:
    return f"\0{name}"


def entrance_address(job_folder: str) -> str:
    """Where the init of a job's container takes the node's requests to start another process."""
    return address(f"p2p-entrance-{_digest(job_folder)}")


def pause_address(job_folder: str) -> str:
    """Where it takes the node's requests to pause processes."""
    return address(f"p2p-pause-{_digest(job_folder)}")


def _digest(job_folder: str) -> str:
    import hashlib  # loads OpenSSL (3 MB), which the runner does not need

    return hashlib.sha256(os.fsencode(job_folder)).hexdigest()[:32]
