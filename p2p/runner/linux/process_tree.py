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


def descendants(roots: Mapping[int, T]) -> list[tuple[Stat, T]] | None:
    """Like `members`, but reads only the processes of these roots. Blocks.

    The kernel's lists of children can omit a process while another exits. The result is therefore None unless two
    readings agree, and also if the kernel has no such lists."""
    if not processes.lists_children() or (owners := _walk(roots)) != _walk(roots):
        return None
    return [(stat, owner) for pid, owner in sorted(owners.items()) if (stat := processes.read_stat(pid)) is not None]


def _walk(roots: Mapping[int, T]) -> dict[int, T]:
    owners, unread = dict(roots), list(roots)
    while unread:
        parent = unread.pop()
        for child in processes.children_of_all_threads(parent) - owners.keys():
            owners[child] = owners[parent]
            unread.append(child)
    return owners


def _owner(stat: Stat, stats: Mapping[int, Stat], owners: dict[int, T | None]) -> T | None:
    """The owner of the nearest ancestor that has one. Caches the result in `owners`."""
    path, pid = [], stat.pid
    while pid not in owners and pid in stats:
        path.append(pid)
        pid = stats[pid].parent
    owner = owners.get(pid)
    owners.update(dict.fromkeys(path, owner))
    return owner
