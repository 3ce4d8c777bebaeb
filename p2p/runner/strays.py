"""Finds the attempt of a *stray*, which is a process that became the runner's child when its parent died.

Its session, its tag (`p2p.runner.linux.tags`) or its variables name the attempt. If none does, it descends from one of
the attempts that were running when it was found. It is then *unclaimed*, and is killed once all of those have finished.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping

from p2p.runner.attempts import EXITED, RunnerAttempt
from p2p.runner.confinement import door
from p2p.runner.linux import process_tree, processes, tags
from p2p.runner.linux.processes import JobMark
from p2p.runner.protocol import Key


class StrayOwners:
    """`attempts` are all that the runner knows, and `sessions` are the running ones, by the pid of the main process."""

    def __init__(
        self, attempts: Mapping[Key, RunnerAttempt], sessions: Mapping[int, RunnerAttempt], log: Callable[[str], None]
    ) -> None:
        self._attempts, self._sessions, self._log = attempts, sessions, log
        self._marks: dict[int, JobMark | None] = {}  # by pid. Reading an empty environment involves a wait
        self._unclaimed: dict[int, set[RunnerAttempt]] = {}  # the possible owners, by pid

    def owner_of(self, pid: int) -> RunnerAttempt | None:
        """None if no running attempt is certain to be the owner. That may change when more starts have finished."""
        stat = processes.read_stat(pid)
        if stat is not None and stat.session in self._sessions:
            return self._sessions[stat.session]
        if processes.command_of(pid).startswith(door.SIGNATURE):
            return None
        tag = tags.of(pid)
        possible = self._possible_owners(pid, tag)
        if (tag is None or len(possible) != 1) and (marked := self._marked(pid)) is not None:
            return marked
        if len(possible) == 1 and self._is_running(owner := next(iter(possible))):
            return owner
        if possible:
            self._unclaimed[pid] = possible
        return None

    def kill_unclaimed(self) -> None:
        """Kills the strays whose possible owners have all finished, with their descendants."""
        if not self._unclaimed:
            return
        for pid in self._unclaimed.keys() - processes.children():  # another thread has reaped it, so its pid is free
            self.forget(pid)
        due = [pid for pid, possible in self._unclaimed.items() if all(each.state == EXITED for each in possible)]
        for stat, _ in process_tree.members(dict.fromkeys(due, True)):
            if stat.alive and (command := processes.command_of(stat.pid)):
                self._log(f"killing pid {stat.pid} ({command.split()[0]}), which a finished job has left")
            processes.signal_exactly(stat.pid, stat.start, signal.SIGKILL)

    def forget(self, pid: int) -> None:
        """The process has an owner now, or has been reaped."""
        self._marks.pop(pid, None)
        self._unclaimed.pop(pid, None)

    def _possible_owners(self, pid: int, tag: int | None) -> set[RunnerAttempt]:
        """A process without a tag may also descend from an unclaimed one, whose attempt has finished."""
        if tag == tags.FOREIGN:
            return set()
        if pid in self._unclaimed:  # an attempt that has started since cannot be the owner
            attempts = self._unclaimed[pid]
        else:
            attempts = {attempt for attempt in self._attempts.values() if attempt.state != EXITED}
            attempts = attempts.union(*self._unclaimed.values())
        tagged = [(attempt, attempt.tag) for attempt in attempts if attempt.tag is not None]
        found = {attempt for attempt, own in tagged if own.may_have(tag)}
        return found or {attempt for attempt, own in tagged if own.may_have(None)}

    def _marked(self, pid: int) -> RunnerAttempt | None:
        if pid not in self._marks:
            self._marks[pid] = processes.mark_of(pid, looks=processes.EXEC_LOOKS)
        mark = self._marks[pid]
        owner = self._attempts.get((mark.job, mark.attempt)) if mark else None
        return owner if owner is not None and self._is_running(owner) else None

    def _is_running(self, attempt: RunnerAttempt) -> bool:
        return self._sessions.get(attempt.pid or 0) is attempt
