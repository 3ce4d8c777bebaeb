"""Volumes that store less than a local Linux disk, as the network volumes of clouds do."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from config.atomic_files import write_atomically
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


@contextmanager
def hidden_quota(folder: Path, size: int, **options: bool) -> Iterator[Callable[..., None]]:
    """An empty volume that reports 500 free TB, and fails with EDQUOT beyond `size` bytes. Yields a function that takes
    a new size and options (see `quota_fs`)."""
    backing = folder.with_suffix(".backing")
    limits = folder.with_suffix(".json")

    def set_quota(size: int, **options: bool) -> None:
        write_atomically(limits, json.dumps({"bytes": size, **options}).encode())

    folder.mkdir(parents=True)
    backing.mkdir()
    set_quota(size, **options)
    program = str(Path(__file__).with_name("quota_fs.py"))
    with mounted(folder, "-I", program, str(limits), str(backing), program="/usr/bin/python3") as error:
        if error:
            lack(f"a FUSE volume cannot be mounted (Debian: apt install python3-fusepy): {error}")
        yield set_quota
    shutil.rmtree(backing, ignore_errors=True)
