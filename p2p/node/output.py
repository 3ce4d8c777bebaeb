"""Writes a node's messages to its standard error, which a shell has usually redirected to ``logs/p2p.log``.

The node knows the file's name only from its descriptor. When logrotate or an operator has moved or deleted the file,
the node opens that name again, for standard output too, so that tracebacks and child processes follow. The
shell and logrotate create the file with their umask, so the node makes it private.
"""

from __future__ import annotations

import fcntl
import logging
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import TextIO

from config.private_files import make_private, open_private
from p2p.raft.storage.room import is_full

STDOUT = 1


class NodeLog(logging.StreamHandler[TextIO]):
    def __init__(self, stream: TextIO) -> None:
        super().__init__(stream)
        self.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s %(message)s"))
        self._path: Path | None = None  # None: a terminal, a pipe or the journal
        with suppress(OSError, ValueError):
            self._find_file(stream.fileno())

    def _find_file(self, descriptor: int) -> None:
        path, status = Path(f"/proc/self/fd/{descriptor}").readlink(), os.fstat(descriptor)
        if stat.S_ISREG(status.st_mode) and os.path.samestat(status, path.stat()):
            self._path = path
            make_private(descriptor)
            # After `>` and a truncation, the next line would be written at the old offset, behind zero bytes.
            fcntl.fcntl(descriptor, fcntl.F_SETFL, fcntl.fcntl(descriptor, fcntl.F_GETFL) | os.O_APPEND)

    def emit(self, record: logging.LogRecord) -> None:
        self.follow_rotation()
        super().emit(record)

    def follow_rotation(self) -> None:
        """Keeps the old file if the new one cannot be opened. Blocks."""
        if self._path is None:
            return
        with suppress(OSError, ValueError):
            descriptor = self.stream.fileno()
            old = os.fstat(descriptor)
            with suppress(FileNotFoundError):
                if os.path.samestat(old, self._path.stat()):
                    return
            flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK
            new = open_private(self._path, flags)
            try:
                os.dup2(new, descriptor)
                if os.path.samestat(old, os.fstat(STDOUT)):
                    os.dup2(new, STDOUT)
            finally:
                os.close(new)

    def handleError(self, record: logging.LogRecord) -> None:
        """Prints no traceback for a line that a full disk did not take: it would fill the next free space."""
        if not is_full(sys.exc_info()[1]):
            super().handleError(record)
