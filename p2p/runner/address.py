"""The address of a runner: the file names in its directory, and a socket path that is never too long.

A Unix socket's path has at most 107 bytes, and some data directories have longer paths. Both sides then open the
directory and use the short path of its descriptor in ``/proc/self/fd``.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

LOCK_NAME = "runner.lock"
LOG_NAME = "runner.log"
RECORDS_NAME = "runner.db"
SOCKET_NAME = "runner.sock"
PAUSE_SOCKET_NAME = "pause.sock"  # see `p2p.runner.pauses`
CONNECTED = "-"  # in place of an address, for a confined process: its standard input is the connection

_MAX_PATH_BYTES = 107
_BACKLOG = 16


def listen_in(directory: Path, name: str = SOCKET_NAME) -> socket.socket:
    """A listening socket, for this user only. The caller holds the lock, so an older socket file is unused."""
    (directory / name).unlink(missing_ok=True)
    with _socket_and_path(directory, name) as (listener, path):
        listener.bind(path)
        Path(path).chmod(0o600)
        listener.listen(_BACKLOG)
    return listener


def connect_to(directory: Path, name: str = SOCKET_NAME) -> socket.socket:
    """Raises ``OSError`` if no runner listens."""
    with _socket_and_path(directory, name) as (connection, path):
        connection.connect(path)
    return connection


@contextmanager
def _socket_and_path(directory: Path, name: str) -> Iterator[tuple[socket.socket, str]]:
    """A new socket, which is closed after an error, and a path that is valid within the block."""
    path = os.fspath(directory / name)
    with ExitStack() as always, ExitStack() as on_error:
        new_socket = on_error.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        new_socket.setblocking(False)
        if len(os.fsencode(path)) > _MAX_PATH_BYTES:
            directory_fd = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            always.callback(os.close, directory_fd)
            path = f"/proc/self/fd/{directory_fd}/{name}"
        yield new_socket, path
        on_error.pop_all()
