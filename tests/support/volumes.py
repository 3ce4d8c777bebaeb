"""Volumes that store less than a local Linux disk, as the network volumes of clouds do."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.platforms.mounts import mounted
from tests.support.platforms.programs import lack, needs


@contextmanager
def fixed_modes(folder: Path, permissions: str = "a+rwD") -> Iterator[Path]:
    """Makes the folder, which it creates and yields, ignore chmod. All that is in it shows these permissions of bindfs:
    by default 666 for files, and 777 for directories."""
    needs("bindfs")
    folder.mkdir(parents=True, exist_ok=True)
    options = f"perms={permissions},chmod-ignore,nonempty"
    with mounted(folder, "-t", "fuse.bindfs", "-o", options, str(folder)) as error:
        if error:
            lack(f"bindfs cannot be mounted: {error}")
        yield folder
