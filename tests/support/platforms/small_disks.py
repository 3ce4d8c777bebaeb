"""A tmpfs that a test can fill."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.platforms.mounts import mounted


@contextmanager
def small_disk(folder: Path, options: str) -> Iterator[None]:
    folder.mkdir(parents=True, exist_ok=True)
    with mounted(folder, "-t", "tmpfs", "-o", options, "none") as why:
        if why:
            pytest.skip(f"needs a file system of its own: {why}")
        yield


def fill(path: Path) -> None:
    """Appends to a file until its disk has no free block."""
    with pytest.raises(OSError, match="No space"), path.open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 20))
