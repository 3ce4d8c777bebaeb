"""Tests for a quota by writing. Blocks.

The data is random and is flushed, because a volume may compress zeros, ignore ``fallocate``, or report EDQUOT only at
``fsync`` or ``close``.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

BLOCK_BYTES = 256 << 10
STEPS = 256  # the most flushes in one test
LONGEST_SECONDS = 120.0


def room_below_quota(path: Path, size: int, must_stop: Callable[[], bool]) -> int | None:
    """How many bytes a new file at `path` takes before EDQUOT, or None if it takes `size`. The file is deleted again.
    Raises OSError if the test gives no result."""
    until = time.monotonic() + LONGEST_SECONDS
    step = max(size // STEPS, BLOCK_BYTES)
    written = 0
    try:
        while written < size:
            if must_stop() or time.monotonic() > until:
                raise InterruptedError("the test was stopped")
            append(path, step)
            written += step
    except OSError as error:
        if error.errno != errno.EDQUOT:
            raise
        return written
    finally:
        discard(path)
    return None


def append(path: Path, size: int) -> None:
    with path.open("ab") as file:
        for offset in range(0, size, BLOCK_BYTES):
            file.write(os.urandom(min(BLOCK_BYTES, size - offset)))
        file.flush()
        os.fsync(file.fileno())


def discard(path: Path) -> None:
    with suppress(OSError):
        path.unlink()
