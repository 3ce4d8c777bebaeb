"""Reads the CPU and memory limits of this process from cgroup v1, v2 or both (man 7 cgroups).

The lowest limit between this process's group and the root applies, because quotas are often set on a parent such as a
pod or slice. In a container, ``/proc/self/cgroup`` may give the host's path while the mount shows only the container's
subtree, so the mount's root (``/proc/self/mountinfo``) is removed from the path.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple, TypeVar

T = TypeVar("T")
UNLIMITED_BYTES = 1 << 60  # cgroup v1 reports "no limit" as the largest page-aligned number
CPU, MEMORY = "cpu", "memory"


class Limits(NamedTuple):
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


def limits(root: Path = Path("/")) -> Limits:
    """The limits of this process. Tests give a `root` with their own ``/proc`` and ``/sys``."""
    cpus: list[float] = []
    memory: list[int] = []
    for version, folder in _folders(root):
        cpus += _each(folder, _cpus_v2 if version == 2 else _cpus_v1)
        memory += _each(folder, _memory_v2 if version == 2 else _memory_v1)
    return Limits(min(cpus, default=None), min(memory, default=None))


def memory(root: Path = Path("/")) -> Memory | None:
    """The limit and use of the group with the lowest memory limit, or None if there is none or it is unreadable.
    Inactive file pages are not counted, as in kubelet's working set."""
    limited = [
        (limit, version, folder)
        for version, folder in _folders(root)
        for limit in _each(folder, _memory_v2 if version == 2 else _memory_v1)
    ]
    if not limited:
        return None
    limit, version, folder = min(limited)
    used = _each(folder, _used_v2 if version == 2 else _used_v1)
    return Memory(limit, used[0]) if used else None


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


def _each(folder: Path, read: Callable[[Path], T | None]) -> list[T]:
    try:
        found = read(folder)
    except (OSError, ValueError):
        return []  # this controller is not enabled here, so it sets no limit
    return [] if found is None else [found]


def _cpus_v2(folder: Path) -> float | None:
    quota, period = (folder / "cpu.max").read_text().split()
    return None if quota == "max" else int(quota) / int(period)


def _cpus_v1(folder: Path) -> float | None:
    quota = int((folder / "cpu.cfs_quota_us").read_text())
    return None if quota <= 0 else quota / int((folder / "cpu.cfs_period_us").read_text())


def _memory_v2(folder: Path) -> int | None:
    text = (folder / "memory.max").read_text().strip()
    return None if text == "max" else int(text)


def _memory_v1(folder: Path) -> int | None:
    limit = int((folder / "memory.limit_in_bytes").read_text())
    return None if limit >= UNLIMITED_BYTES else limit


def _used_v2(folder: Path) -> int:
    return _working_set(folder, "memory.current", "inactive_file")


def _used_v1(folder: Path) -> int:
    return _working_set(folder, "memory.usage_in_bytes", "total_inactive_file")


def _working_set(folder: Path, usage: str, idle: str) -> int:
    used = int((folder / usage).read_text())
    stat = dict(line.split() for line in (folder / "memory.stat").read_text().splitlines())
    return max(used - int(stat.get(idle, 0)), 0)
