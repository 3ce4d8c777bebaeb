"""Reads the CPU and memory limits of this process from cgroup v1, v2 or both (man 7 cgroups).

The lowest limit between this process's group and the root applies, because quotas are often set on a parent such as a
pod or slice. In a container, ``/proc/self/cgroup`` may give the host's path while the mount shows only the container's
subtree, so the mount's root (``/proc/self/mountinfo``) is removed from the path.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple

UNLIMITED_BYTES = 1 << 60  # cgroup v1 reports "no limit" as the largest page-aligned number
CPU, MEMORY = "cpu", "memory"
# By the version of cgroups.
_LIMIT_FILE = {1: "memory.limit_in_bytes", 2: "memory.max"}
_USAGE_FILE = {1: "memory.usage_in_bytes", 2: "memory.current"}
_INACTIVE_KEY = {1: "total_inactive_file", 2: "inactive_file"}


class CgroupLimits(NamedTuple):
    """None means no limit. `cpus` may be fractional."""

    cpus: float | None = None
    memory_bytes: int | None = None


class Memory(NamedTuple):
    limit_bytes: int
    used_bytes: int


class _Mount(NamedTuple):
    version: int
    controllers: frozenset[str]
    root: str  # the group that the mount point shows
    point: Path


def limits(root: Path = Path("/")) -> CgroupLimits:
    """The limits of this process. Tests give a `root` with their own ``/proc`` and ``/sys``."""
    groups = list(_folders(root))
    cpus = (limit for group in groups if (limit := _cpu_limit(*group)) is not None)
    memory = (limit for group in groups if (limit := _memory_limit(*group)) is not None)
    return CgroupLimits(min(cpus, default=None), min(memory, default=None))


def memory(root: Path = Path("/")) -> Memory | None:
    """The limit and use of the group with the lowest memory limit, or None if there is none or it is unreadable.
    Inactive file pages are not counted, as in kubelet's working set."""
    limited = [(limit, *group) for group in _folders(root) if (limit := _memory_limit(*group)) is not None]
    if not limited:
        return None
    limit, version, folder = min(limited)
    try:
        used = int((folder / _USAGE_FILE[version]).read_text())
        stat = dict(line.split() for line in (folder / "memory.stat").read_text().splitlines())
        return Memory(limit, max(used - int(stat.get(_INACTIVE_KEY[version], 0)), 0))
    except (OSError, ValueError):
        return None


def _folders(root: Path) -> Iterator[tuple[int, Path]]:
    """The version and the folder of each group that this process is in, and of all groups above."""
    mounts = list(_mounts(root))
    for version, controllers, group in _groups(root):
        for mount in mounts:
            if mount.version != version or (version == 1 and not controllers & mount.controllers):
                continue
            for folder in _upwards(mount, group):
                yield version, folder


def _groups(root: Path) -> Iterator[tuple[int, frozenset[str], str]]:
    """Lines of ``/proc/self/cgroup``: hierarchy, controllers, group. Hierarchy 0 is version 2."""
    with contextlib.suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            number, names, group = line.split(":", 2)
            yield (2 if number == "0" else 1), frozenset(names.split(",")), group


def _mounts(root: Path) -> Iterator[_Mount]:
    with contextlib.suppress(OSError):
        for line in (root / "proc/self/mountinfo").read_text().splitlines():
            before, _, after = line.partition(" - ")
            kind, options = after.split()[0], after.split()[-1]
            if kind in ("cgroup", "cgroup2"):
                shown, point = before.split()[3:5]
                controllers = frozenset(options.split(",")) & {CPU, MEMORY}
                yield _Mount(2 if kind == "cgroup2" else 1, controllers, shown, root / point.lstrip("/"))


def _upwards(mount: _Mount, group: str) -> Iterator[Path]:
    """The folders of a group and of all groups above it, as far as they are visible here."""
    inside = PurePosixPath(group)
    if mount.root != "/":
        inside = PurePosixPath("/") / (
            inside.relative_to(mount.root) if inside.is_relative_to(mount.root) else PurePosixPath()
        )
    for part in (inside, *inside.parents):
        folder = mount.point / str(part).lstrip("/")
        if folder.is_dir():
            yield folder


def _cpu_limit(version: int, folder: Path) -> float | None:
    try:
        if version == 2:
            quota, period = (folder / "cpu.max").read_text().split()
        else:
            quota, period = (folder / "cpu.cfs_quota_us").read_text(), (folder / "cpu.cfs_period_us").read_text()
        return None if quota == "max" or int(quota) <= 0 else int(quota) / int(period)
    except (OSError, ValueError):
        return None  # this controller is not enabled here, so it sets no limit


def _memory_limit(version: int, folder: Path) -> int | None:
    try:
        text = (folder / _LIMIT_FILE[version]).read_text().strip()
        return None if text == "max" or int(text) >= UNLIMITED_BYTES else int(text)
    except (OSError, ValueError):
        return None
