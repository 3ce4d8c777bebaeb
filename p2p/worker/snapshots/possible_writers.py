"""Finds the processes that may write to a job's files. Blocks.

A daemon can leave its job's session and drop its variables, but it stays a descendant of the runner, or of its
container's init. Every such orphan therefore counts, unless it is known to be part of something else.
"""

from __future__ import annotations

from collections.abc import Collection

from p2p.runner.linux import process_tree, processes
from p2p.runner.linux.processes import Stat
from p2p.worker.attempt.local_job import LocalJob

OWN_PROGRAMS = "p2p-"  # the start of the names of the runner's helpers


def possible_writers(job: LocalJob, running: Collection[LocalJob], runner: int | None) -> list[Stat]:
    """`running` are the attempts on this node, and `runner` is their subreaper."""
    main = None if job.pid is None or job.ended else processes.read_stat(job.pid)
    if main is None:
        return []
    others = {other.pid: other.key for other in running if other.pid is not None and other.key != job.key}
    roots = dict.fromkeys(others, False) | {main.pid: True}
    subreapers = {runner, main.parent} if runner else set()
    orphans = {pid for parent in subreapers for pid in processes.children(parent)} - roots.keys()
    if orphans:
        containers = _ancestors([main.pid, *others])
        for pid in orphans:
            mark = processes.mark_of(pid)
            is_foreign = mark is not None and (mark.job, mark.attempt) in others.values()
            if not (is_foreign or pid in containers or processes.name_of(pid).startswith(OWN_PROGRAMS)):
                roots[pid] = True
    return [process for process, is_own in process_tree.members(roots) if is_own]


def _ancestors(pids: Collection[int]) -> set[int]:
    found = set()
    for pid in pids:
        while (process := processes.read_stat(pid)) is not None and process.parent not in found:
            found.add(pid := process.parent)
    return found
