"""Random ids for new stores, and the file location by which copies are detected."""

from __future__ import annotations

import os
import secrets
from pathlib import Path
from typing import NamedTuple

from p2p.system.ids import ClusterId, DiskId

MACHINE_ID = Path("/etc/machine-id")
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_ANONYMOUS = "0:"  # major number without a block device: NFS, btrfs, ZFS, overlays. The minor one changes at each mount


class FileLocation(NamedTuple):
    """The fields are text, because an inode number may not fit into SQLite's integers."""

    machine: str  # empty if this machine has no id
    device: str  # "major:minor"
    inode: str
    boot: str = ""  # id of the machine's boot, because `device` can change at the next; empty if it is not known

    def is_copy_of(self, made: FileLocation) -> bool:
        """Whether a file at this location is a copy of the one created at `made`."""
        if self.inode != made.inode:
            return True
        # Device numbers can change across reboots, for example with several NVMe drives.
        same_boot = self.boot != "" and self.boot == made.boot
        anonymous = self.device.startswith(_ANONYMOUS) or made.device.startswith(_ANONYMOUS)
        return same_boot and not anonymous and self.device != made.device

    def on_another_machine(self, made: FileLocation) -> bool:
        return bool(self.machine and made.machine) and self.machine != made.machine


def place_of(path: Path) -> FileLocation:
    found = path.stat()
    device = f"{os.major(found.st_dev)}:{os.minor(found.st_dev)}"
    return FileLocation(_read(MACHINE_ID), device, str(found.st_ino), _read(BOOT_ID))


def _read(id: Path) -> str:
    try:
        return id.read_text(encoding="ascii").strip()
    except (OSError, ValueError):
        return ""


def new_disk_id() -> DiskId:
    return DiskId(secrets.token_hex(16))


def new_cluster_id() -> ClusterId:
    return ClusterId(secrets.token_hex(8))
