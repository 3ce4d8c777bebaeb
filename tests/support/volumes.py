"""Volumes that store less than a local Linux disk, as the network volumes of clouds do."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.platforms.mounts import mounted
from tests.support.platforms.programs import lack, needs


@contextmanager
def fixed_modes(folder: Path, permissions: str = "a+rwD", *, chmod: str = "ignore") -> Iterator[Path]:
    """Makes the folder, which it creates and yields, ignore chmod. All that is in it shows these permissions of bindfs:
    by default 666 for files, and 777 for directories. With `chmod="deny"`, chmod fails instead."""
    needs("bindfs")
    folder.mkdir(parents=True, exist_ok=True)
    options = f"perms={permissions},chmod-{chmod},nonempty"
    with mounted(folder, "-t", "fuse.bindfs", "-o", options, str(folder)) as error:
        if error:
            lack(f"bindfs cannot be mounted: {error}")
        yield folder


@contextmanager
def exfat(folder: Path) -> Iterator[Path]:
    """An empty volume that ignores letter case and chmod, rounds times, and has neither links nor sockets."""
    needs("mount.exfat-fuse")
    folder.mkdir(parents=True, exist_ok=True)
    image = folder.with_suffix(".image")
    with image.open("wb") as file:
        file.truncate(8 << 30)
    subprocess.run([needs("mkfs.exfat"), image], check=True, capture_output=True)
    with mounted(folder, "-t", "exfat-fuse", "-o", "loop,nonempty", str(image)) as error:
        if error:
            lack(f"exFAT cannot be mounted: {error}")
        yield folder
