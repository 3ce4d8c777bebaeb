"""Keeps p2pctl's messages, and the next log, off a line that a job has left unfinished, such as a progress bar.

Only the destination of stderr gets newlines of ours. That includes stdout on a terminal and after ``2>&1``. A pipe or
file gets one only as part of a message, so a log that is saved without messages has exactly the job's bytes.
"""

from __future__ import annotations

import os
import re
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

TAIL_BYTES = 256  # enough for the colour codes after the last character
_COLOUR = re.compile(rb"\x1b\[[0-9;:]*m")


def shares_stderr(fileno: Callable[[], int]) -> bool:
    """Whether the stream with this method writes to the same terminal, pipe or file as stderr."""
    try:
        descriptor, stderr = fileno(), sys.stderr.fileno()
        if descriptor == stderr or (os.isatty(descriptor) and os.isatty(stderr)):
            return True
        status = os.fstat(descriptor)
        return status.st_ino != 0 and os.path.samestat(status, os.fstat(stderr))  # pipes have no inode on Windows
    except (OSError, ValueError):
        return False


def _is_open_after(data: bytes) -> bool | None:
    """Whether this piece leaves its line unfinished. None if it shows nothing."""
    tail = _COLOUR.sub(b"", data[-TAIL_BYTES:])
    return not tail.endswith(b"\n") if tail else None


class OpenLine:
    """The last line of one destination. Threads write to it in turn."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._writer: object = None  # of the unfinished line, if there is one
        self._has_log_ended = False
        self._is_open_in_pipe = False

    @contextmanager
    def interrupted(self) -> Iterator[str]:
        """Yields the text that must precede a message. Write both inside the block."""
        with self._lock:
            start = "\n" if self._writer is not None or self._is_open_in_pipe else ""
            self.reset()
            yield start

    def write_log(self, write: Callable[[bytes], None], data: bytes, *, on_terminal: bool) -> None:
        """Passes a piece of a log to `write`, which also identifies the stream. An empty piece ends the log."""
        with self._lock:
            if not data:
                self._has_log_ended |= on_terminal and self._writer is write
                return
            if self._has_log_ended:
                data = b"\n" + data
                self.reset()
            if (is_open := _is_open_after(data)) is not None:
                self._writer = write if is_open else None
            write(data)

    def write_piped_log(self, write: Callable[[bytes], None], data: bytes) -> None:
        """For a pipe that may lead to this destination, as in ``| tee``. If it does not, a message may follow an empty
        line. The lock is not taken, because a slow reader must not delay messages."""
        if (is_open := _is_open_after(data)) is not None:
            self._is_open_in_pipe = is_open
        write(data)

    def reset(self) -> None:
        self._is_open_in_pipe = False
        self._writer = None
        self._has_log_ended = False


STDERR_LINE = OpenLine()
