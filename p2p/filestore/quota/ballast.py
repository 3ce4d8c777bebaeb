"""Space that a node sets aside, because on a full volume it could not even record that a job has finished. Blocks."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from p2p.filestore.quota import probe

BALLAST_BYTES = 4 << 20


class Ballast:
    def __init__(self, path: Path) -> None:
        self._path = path

    def missing_bytes(self) -> int:
        return max(BALLAST_BYTES - self._size(), 0)

    def fill(self) -> None:
        with suppress(OSError):
            probe.append(self._path, self.missing_bytes())

    def halve(self) -> None:
        with suppress(OSError):
            os.truncate(self._path, self._size() // 2)

    def drop(self) -> None:
        probe.discard(self._path)

    def _size(self) -> int:
        try:
            return self._path.stat().st_size
        except OSError:
            return 0
