"""Recognizes a process that moves data too slowly to look busy, as an upload does. Blocks."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

MOST_DESCRIPTORS = 1_000
_ESTABLISHED = b"01"


class Transfers(NamedTuple):
    positions: dict[tuple[int, int], int]  # in the files that it has not read to their end, by pid and inode
    has_unsent_data: bool


def of(pid: int) -> Transfers:
    """Empty if the process hides its descriptors."""
    positions, sockets = {}, set()
    with suppress(OSError):
        for name in os.listdir(f"/proc/{pid}/fd")[:MOST_DESCRIPTORS]:  # noqa: PTH208 - only the names
            with suppress(OSError):
                status = Path(f"/proc/{pid}/fd/{name}").stat()
                if stat.S_ISSOCK(status.st_mode):
                    sockets.add(status.st_ino)
                elif stat.S_ISREG(status.st_mode):
                    _, position, _, flags, *_ = Path(f"/proc/{pid}/fdinfo/{name}").read_bytes().split()
                    if int(flags, 8) & os.O_ACCMODE == os.O_RDONLY and int(position) < status.st_size:
                        positions[pid, status.st_ino] = int(position)
    return Transfers(positions, bool(sockets) and not sockets.isdisjoint(_sending(pid)))


def _sending(pid: int) -> set[int]:
    """The inodes of the connections whose data has not been acknowledged. See proc_net(5)."""
    found: set[int] = set()
    for table in ("tcp", "tcp6"):
        with suppress(OSError):
            rows = map(bytes.split, Path(f"/proc/{pid}/net/{table}").read_bytes().splitlines()[1:])
            found.update(int(row[9]) for row in rows if row[3] == _ESTABLISHED and int(row[4].partition(b":")[0], 16))
    return found
