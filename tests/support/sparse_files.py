"""Sparse files like those of LMDB and ``numpy.memmap``."""

from __future__ import annotations

import os
import random
from collections.abc import Iterable
from pathlib import Path

from p2p.transfer.content import CHUNK_BYTES, hash_file

PAGE_BYTES = 4096
TERABYTE = 10**12


def write_pages(path: Path, size: int, offsets: Iterable[int]) -> None:
    """Creates a file of `size` bytes with one page of random data at each offset."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        for offset in offsets:
            os.pwrite(file.fileno(), random.Random(offset).randbytes(PAGE_BYTES), offset)
        file.truncate(size)


def sparse_folder(folder: Path, *, map_bytes: int = TERABYTE, chunks: int = 6) -> Path:
    """A map that is one long hole after its first pages, a buffer with two pages in each chunk, and a small file."""
    write_pages(folder / "map", map_bytes, [0, PAGE_BYTES, 3 * CHUNK_BYTES - 100])
    offsets = [number * CHUNK_BYTES + page * PAGE_BYTES for number in range(chunks) for page in (3, 700)]
    write_pages(folder / "buffer", chunks * CHUNK_BYTES, offsets)
    (folder / "notes").write_text("small")
    return folder


def disk_bytes(path: Path) -> int:
    return sum(found.stat().st_blocks * 512 for found in (path, *path.rglob("*")) if found.is_file())


def contents(folder: Path) -> dict[str, tuple[int, bytes]]:
    found = {}
    for path in folder.iterdir():
        with path.open("rb") as file:
            found[path.name] = hash_file(file.fileno())
    return found
