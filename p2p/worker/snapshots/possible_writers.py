"""Finds the processes that may write to a job's files. Blocks.

A daemon can leave its job's session and drop its variables, but it stays a descendant of the runner, or of its
container's init. Every such orphan therefore counts, unless it is known to be part of another job.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path

from p2p.runner.linux import process_tree, processes
from p2p.runner.linux.processes import Stat
from p2p.worker.attempt.local_job import Key, LocalJob

OWN_PROGRAMS = "p2p-"  # the start of the names of the runner's helpers


class _Owner(Enum):
    THIS_JOB = auto()
    ANOTHER_JOB = auto()
    UNKNOWN = auto()


class PossibleWriters:
    """Lists the processes that may belong to a job.

    `running` returns the attempts on this node. `runner_pid` returns the runner, which inherits their orphans.
    """

    def __init__(
        self, job: LocalJob, running: Callable[[], Collection[LocalJob]], runner_pid: Callable[[], int | None]
    ) -> None:
        self._job = job
        self._running = running
        self._runner_pid = runner_pid
        self._unknown: set[int] = set()

    def may_be_foreign(self, pid: int) -> bool:
        """Whether the last search has found nothing that ties this process to the job."""
        return pid in self._unknown

    def find(self) -> list[Stat]:
        job, runner = self._job, self._runner_pid()
        main = None if job.pid is None or job.ended else processes.read_stat(job.pid)
        if main is None:
            return []
        others = {other.pid: other.key for other in self._running() if other.pid is not None and other.key != job.key}
        roots = dict.fromkeys(others, _Owner.ANOTHER_JOB) | {main.pid: _Owner.THIS_JOB}
        subreapers = {runner, main.parent} if runner else set()
        children = _children(subreapers)
        if orphans := children - roots.keys():
            orphans -= _ancestors(list(roots))  # the processes around containers
            roots |= {pid: self._owner_of(pid, main, others.values()) for pid in orphans}
        candidates: dict[int, _Owner] = {pid: owner for pid, owner in roots.items() if owner is not _Owner.ANOTHER_JOB}
        members = process_tree.descendants(candidates) if runner else None
        if members is None or not _children(subreapers) <= children:  # a process may have become an orphan meanwhile
            members = process_tree.members(roots)
        self._unknown = {process.pid for process, owner in members if owner is _Owner.UNKNOWN}
        return [process for process, owner in members if owner is not _Owner.ANOTHER_JOB]

    def _owner_of(self, orphan: int, main: Stat, others: Collection[Key]) -> _Owner:
        mark = processes.mark_of(orphan)
        key = None if mark is None else (mark.job, mark.attempt)
        if key in others:
            return _Owner.ANOTHER_JOB
        if processes.name_of(orphan).startswith(OWN_PROGRAMS):
            return _Owner.UNKNOWN
        if key == self._job.key or not others:
            return _Owner.THIS_JOB
        with suppress(OSError):
            if Path(f"/proc/{orphan}/cwd").readlink().is_relative_to(self._job.folder.resolve()):
                return _Owner.THIS_JOB
        process = processes.read_stat(orphan)
        return _Owner.THIS_JOB if process is not None and process.session == main.session else _Owner.UNKNOWN


def _children(parents: Collection[int]) -> set[int]:
    return {pid for parent in parents for pid in processes.children(parent)}


def _ancestors(pids: Collection[int]) -> set[int]:
    found: set[int] = set()
    for pid in pids:
        process = processes.read_stat(pid)
        while process is not None and process.parent not in found:
            found.add(process.parent)
            process = processes.read_stat(process.parent)
    return found
