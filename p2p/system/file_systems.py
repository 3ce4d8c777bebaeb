"""Kinds of file systems, as `syscalls.file_system_type` reports them."""

from __future__ import annotations

# ext4, XFS, btrfs, ZFS, F2FS, bcachefs and overlayfs
LOCAL_DISKS = (0xEF53, 0x58465342, 0x9123683E, 0x2FC12FC1, 0xF2F52010, 0xCA451A4E, 0x794C7630)
TMPFS = 0x01021994
