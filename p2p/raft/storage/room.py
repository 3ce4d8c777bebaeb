"""Detects a full disk, and retries writes until space is available.

Such a write changes nothing, so it is safe to repeat. Other disk errors leave an unknown state and are not handled.
"""

from __future__ import annotations

import errno
import logging
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from p2p.raft.journal.snapshot import reserve
from p2p.raft.storage import DiskFull
from p2p.system import disk_space

log = logging.getLogger(__name__)
T = TypeVar("T")

FULL = "its disk is full"
FULL_SECONDS = 1.0  # between two attempts


class StoppedWhileFull(Exception):
    """The node stopped before there was room for the write. Nothing was written."""


def is_full(error: BaseException | None) -> bool:
    return isinstance(error, DiskFull) or (isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT))


def take_room(folder: Path, size: int) -> None:
    """Raises OSError unless `size` bytes can be allocated. Reported free space ignores quotas and reserved blocks."""
    with tempfile.TemporaryFile(dir=folder) as file:
        reserve(file.fileno(), size)


class FullDiskRetry:
    """`wait_for_stop` sleeps, and returns whether the node is stopping. `on_trouble` gets the reason, or ""."""

    def __init__(
        self, wait_for_stop: Callable[[float], bool], *, on_trouble: Callable[[str], None] = lambda why: None
    ) -> None:
        self._wait_for_stop, self._on_trouble = wait_for_stop, on_trouble
        self.trouble: str | None = None  # why writes are blocked, for the user

    def do(self, write: Callable[[], T]) -> T:
        """Calls `write` until the disk has space for it. Raises StoppedWhileFull."""
        while True:
            try:
                result = write()
            except Exception as error:
                if not is_full(error):
                    raise
                disk_space.suspect_quota()
                if self.trouble is None:
                    log.critical("the disk is full, and this node can neither lead nor vote until it is not: %s", error)
                    self._set_trouble(FULL)
            else:
                if self.trouble is not None:
                    log.warning("there is room on the disk again")
                    self._set_trouble(None)
                return result
            if self._wait_for_stop(FULL_SECONDS):
                raise StoppedWhileFull

    def _set_trouble(self, trouble: str | None) -> None:
        self.trouble = trouble
        self._on_trouble(trouble or "")
