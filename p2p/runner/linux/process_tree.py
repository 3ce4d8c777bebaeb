"""Assigns processes to attempts by descent, with one scan of /proc for all attempts.

Whatever its session or group, a job's process is the main process, a stray (a descendant that was reparented to the
runner), or a descendant of one of these.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

from p2p.runner.linux import processes
from p2p.runner.linux.processes import Stat

T = TypeVar("T")


def members(roots: Mapping[int, T]) -> list[tuple[Stat, T]]:
    """Returns each process with its owner. ``roots`` maps unreaped main processes and strays to owners. Blocks."""
    if not roots:
        return []
    stats = {stat.pid: stat for stat in processes.scan()}
    owners: dict[int, T | None] = dict(roots)
    found = []
    for stat in stats.values():
        owner = _owner(stat, stats, owners)
        if owner is None:
            owner = roots.get(stat.session)  # its parent has just died, and it is not in `roots` yet
        if owner is not None:
            found.append((stat, owner))
    return found


def _owner(stat: Stat, stats: Mapping[int, Stat], owners: dict[int, T | None]) -> T | None:
    """The owner of the nearest ancestor that has one. Caches the result in `owners`."""
    path, pid = [], stat.pid
    while pid not in owners and pid in stats:
        path.append(pid)
        pid = stats[pid].parent
    owner = owners.get(pid)
    owners.update(dict.fromkeys(path, owner))
    return owner
