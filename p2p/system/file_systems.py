"""Kinds of file systems, as `syscalls.file_system_type` reports them."""

from __future__ import annotations

import os
from pathlib import Path

from p2p.system import syscalls

# ext4, XFS, btrfs, ZFS, F2FS, bcachefs and overlayfs
LOCAL_DISKS = (0xEF53, 0x58465342, 0x9123683E, 0x2FC12FC1, 0xF2F52010, 0xCA451A4E, 0x794C7630)
TMPFS = 0x01021994


def is_local(path: Path) -> bool:
    """False for a network volume, and for any unknown file system. Blocks, and raises OSError."""
    handle = os.open(path, os.O_RDONLY)
    try:
        return syscalls.file_system_type(handle) in (*LOCAL_DISKS, TMPFS)
    finally:
        os.close(handle)
