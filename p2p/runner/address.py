"""The address of a runner: the file names in its directory, and a socket path that is never too long.

A Unix socket's path has at most 107 bytes, and some data directories have longer paths. Both sides then open the
directory and use the short path of its descriptor in ``/proc/self/fd``.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from pathlib import Path

LOCK_NAME = "runner.lock"
LOG_NAME = "runner.log"
RECORDS_NAME = "runner.db"
SOCKET_NAME = "runner.sock"

_MAX_PATH_BYTES = 107
_BACKLOG = 16


class SocketAddress:
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def bind(self) -> socket.socket:
        """A listening socket, for this user only. The caller holds the lock, so an older socket file is unused."""
        (self._directory / SOCKET_NAME).unlink(missing_ok=True)
        return self._through_directory(_listen)

    def connect(self) -> socket.socket:
        """Raises ``OSError`` if no runner listens."""
        return self._through_directory(_connect)

    def _through_directory(self, bind_or_connect: Callable[[socket.socket, str], None]) -> socket.socket:
        path = os.fspath(self._directory / SOCKET_NAME)
        new_socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        new_socket.setblocking(False)
        directory_fd = -1
        try:
            if len(os.fsencode(path)) > _MAX_PATH_BYTES:
                directory_fd = os.open(self._directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
                path = f"/proc/self/fd/{directory_fd}/{SOCKET_NAME}"
            bind_or_connect(new_socket, path)
        except BaseException:
            new_socket.close()
            raise
        finally:
            if directory_fd >= 0:
                os.close(directory_fd)
        return new_socket


def _listen(new_socket: socket.socket, path: str) -> None:
    new_socket.bind(path)
    Path(path).chmod(0o600)
    new_socket.listen(_BACKLOG)


def _connect(new_socket: socket.socket, path: str) -> None:
    new_socket.connect(path)
