"""Observes a job's leftover processes, and says when to stop waiting for them. Blocks.

A *task* is a leftover process with its descendants. It *works* if it keeps a core, a disk or a connection busy, if it
reads through a file, or if it has written to a file that is no log. The wait lasts until no task has worked for
`QUIET_SECONDS`, and at most until its limit.
"""

from __future__ import annotations

import math
import os
import time
from collections import defaultdict, deque
from collections.abc import Collection, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from p2p.runner.leftovers import record, timers, transfers
from p2p.runner.leftovers.files import Change, ChangedFiles
from p2p.runner.leftovers.record import KilledWork
from p2p.runner.linux import process_tree, processes
from p2p.runner.linux.processes import Stat
from p2p.runner.masking import Mask
from p2p.system.job_user import JobUser, acting, acting_as_owner

QUIET_SECONDS = 10.0
LEAST_LIMIT_SECONDS, MOST_LIMIT_SECONDS = 60.0, 600.0
LIMIT_SHARE = 0.1  # of the time for which the main process has run, so that a long job can copy a large checkpoint
FIRST_LOOK_SECONDS, LOOK_SECONDS = 0.02, 0.25  # between two looks
LOOK_SHARE = 0.2  # of the time, at most
BUSY_SHARE = 0.6  # of the looks. Unlike its CPU time, this does not fall on an overloaded machine
BUSY_BYTES_PER_SECOND = 1 << 20
RECENT_LOOKS, LAST_LOOKS = 8, 40  # that decide whether a task prolongs the wait, and whether it is killed while busy
SETTLE_SECONDS = 2.0  # from the work of a task to its next sleep
LOG_ENDINGS = (".log", ".out", ".err")  # of new files that do not prolong the wait


class _Task:
    def __init__(self, now: float) -> None:
        self.members: list[Stat] = []  # empty once its first process has exited
        self.command = ""
        self.worked_at = self.woke_at = self.looked_at = now
        self.wrote_in = 0  # the number of the last look before which it may have written anything
        self._was_busy = deque[bool](maxlen=LAST_LOOKS)
        self._read, self._written = 0, 0
        self._positions: dict[tuple[int, int], int] = {}
        self._read_on_at = -math.inf  # when it last got further in a file

    def observe(self, members: list[Stat], look: int, now: float) -> None:
        counts = [_bytes_moved(member.pid) for member in members]
        read, written = (sum(count[n] for count in counts if count) for n in (0, 1))
        if (written != self._written and look > 1) or None in counts:  # earlier writes precede the first scan
            self.wrote_in = look
        moved = read + written - self._read - self._written if self.members else 0
        is_busy = moved > BUSY_BYTES_PER_SECOND * (now - self.looked_at) or any(map(_runs, members))
        self._was_busy.append(self._is_sending(members, now) or is_busy)
        if written != self._written or {stat.pid for stat in members} != {stat.pid for stat in self.members}:
            self.woke_at = now
        self.worked_at = now if self._is_busy(RECENT_LOOKS) else max(self.worked_at, self._read_on_at)
        self.members, self.looked_at, self._read, self._written = members, now, read, written

    def _is_sending(self, members: list[Stat], now: float) -> bool:
        """Also notes whether it has got further in a file."""
        found = [_transfers(member.pid) for member in members]
        positions = {file: position for each in found for file, position in each.positions.items()}
        if any(position > self._positions.get(file, position) for file, position in positions.items()):
            self._read_on_at = now
        self._positions = positions
        return any(each.has_unsent_data for each in found)

    def is_still_busy(self, now: float) -> bool:
        return now - self._read_on_at < QUIET_SECONDS or (self._is_busy(LAST_LOOKS) and self.may_work(now))

    def _is_busy(self, looks: int) -> bool:
        recent = list(islice(reversed(self._was_busy), looks))
        return sum(recent) >= BUSY_SHARE * len(recent)

    def may_work(self, now: float) -> bool:
        """A task that has slept ever since its last work may be between two epochs, so it gets to wake up once."""
        if _only_sleeps(self.members):
            return False
        if now - self.worked_at < QUIET_SECONDS:
            return True
        if self.woke_at - self.worked_at < SETTLE_SECONDS:
            return now - self.worked_at < LEAST_LIMIT_SECONDS and any(map(_wakes_soon, self.members))
        return False


class _Write(NamedTuple):
    inode: int
    change: Change
    tasks: list[_Task]  # one of them has made it


class Leftovers:
    """`folder` is the attempt's, `ran_seconds` is how long its main process has run, and `mask` hides its secrets."""

    def __init__(self, folder: str, ran_seconds: float, mask: Mask) -> None:
        self._folder, self._mask = folder, mask
        self._began, self._began_ns = time.monotonic(), time.time_ns()
        self.limit_seconds = min(max(LIMIT_SHARE * ran_seconds, LEAST_LIMIT_SECONDS), MOST_LIMIT_SECONDS)
        self.command = ""  # of a task that was still working at the end
        self._tasks: dict[tuple[int, int], _Task] = {}  # by the pid and start time of their first process
        self._files: ChangedFiles | None = None
        self._writes: dict[str, _Write] = {}  # by path
        self._looks = 0
        self._was_over = False

    def look(self, found: Iterable[Stat]) -> float | None:
        """Takes the leftover processes. Returns the seconds until the next look, or None to stop the processes."""
        if not self._looks and os.path.lexists(f"{self._folder}/{record.FILE}"):  # the main process has waited already
            return None
        now, self._looks = time.monotonic(), self._looks + 1
        families = _families([stat for stat in found if stat.alive or processes.live_threads(stat.pid)])
        changes = self._changes(families)  # before the counters, which then include these writes
        writers = self._observe(families, now)
        for path, inode, change in changes:
            self._note(path, _Write(inode, change, writers), now)
        is_over = not self._blamed() and not any(task.may_work(now) for task in self._tasks.values() if task.members)
        # A look can miss a process whose parent has just exited.
        if (is_over and self._was_over) or now - self._began >= self.limit_seconds:
            self._conclude(now)
            return None
        self._was_over = is_over
        return max(min(FIRST_LOOK_SECONDS * self._looks, LOOK_SECONDS), (time.monotonic() - now) / LOOK_SHARE)

    def _changes(self, families: dict[Stat, list[Stat]]) -> list[tuple[str, int, Change]]:
        if self._files is None and all(map(_only_sleeps, families.values())):
            return []
        with _as_owner(families):
            if self._files is not None:
                return list(self._files.look())
            own = os.path.realpath(self._folder)
            others = {folder for root in families if (folder := _folder_of(root.pid)) and not folder.startswith(own)}
            logs = (f"{own}/stdout", f"{own}/stderr", f"{own}/.")
            self._files = ChangedFiles([own, *others], logs, self._began_ns)
        return []

    def _observe(self, families: dict[Stat, list[Stat]], now: float) -> list[_Task]:
        """Returns the tasks that may have written since the last scan of the files."""
        present = {(root.pid, root.start): family for root, family in families.items()}
        for key, family in present.items():
            task = self._tasks.setdefault(key, _Task(now))
            task.observe(family, self._looks, now)
            task.command = processes.command_of(key[0]) or task.command
        for key in self._tasks.keys() - present.keys():
            if (task := self._tasks[key]).members:
                task.members, task.wrote_in = [], self._looks
            elif task.wrote_in < self._looks - 1:
                del self._tasks[key]
        return [task for task in self._tasks.values() if task.wrote_in >= self._looks - 1]

    def _note(self, path: str, write: _Write, now: float) -> None:
        if write.change is not Change.APPENDED:
            self._writes[path] = write
            for task in write.tasks:
                task.worked_at = now
        elif path.endswith(LOG_ENDINGS) and path in self._writes and self._writes[path].change is Change.CREATED:
            del self._writes[path]

    def _blamed(self) -> dict[_Task, list[_Write]]:
        """A write that a finished task may have made, such as a copy, does not count against a monitor beside it."""
        blamed = defaultdict[_Task, list[_Write]](list)
        for write in self._writes.values():
            for task in write.tasks if all(task.members for task in write.tasks) else ():
                blamed[task].append(write)
        return blamed

    def _conclude(self, now: float) -> None:
        blamed, work = self._blamed(), []
        for task in self._tasks.values():
            is_busy = bool(task.members) and task.is_still_busy(now)
            if is_busy or task in blamed:
                created, rewritten = (
                    [write.inode for write in blamed[task] if write.change is change][-record.MOST_FILES :]
                    for change in (Change.CREATED, Change.REWRITTEN)
                )
                command = self._mask.text(task.command, cut=True) or "a process"
                work.append(KilledWork(command, self._began_ns, now - self._began, is_busy, created, rewritten))
        self.command = work[0].command if work else ""
        record.write(self._folder, work)


def descendants_of(roots: Collection[int]) -> list[Stat]:
    """These processes and their descendants, except this one."""
    owners = dict.fromkeys(roots, True)
    found = process_tree.descendants(owners) or process_tree.members(owners)
    return [stat for stat, _ in found if stat.pid != os.getpid()]


def _families(found: list[Stat]) -> dict[Stat, list[Stat]]:
    """The processes by their oldest ancestor. Those of ``p2pctl jobs exec`` are not the job's work."""
    by_pid, families = {stat.pid: stat for stat in found}, defaultdict[Stat, list[Stat]](list)
    for stat in found:
        root = stat
        for _ in found:  # a reused pid could close a circle
            if root.parent not in by_pid:
                break
            root = by_pid[root.parent]
        families[root].append(stat)
    return {root: family for root, family in families.items() if not processes.has_entered(root.pid)}


def _only_sleeps(family: list[Stat]) -> bool:
    """Nothing follows a ``sleep`` that has lost its parent."""
    return len(family) == 1 and processes.name_of(family[0].pid) == "sleep"


def _runs(process: Stat) -> bool:
    if process.state in "RD":
        return True
    threads = (processes.read_stat(f"{process.pid}/task/{thread}") for thread in processes.live_threads(process.pid))
    return any(thread is not None and thread.state in "RD" for thread in threads)


def _bytes_moved(pid: int) -> tuple[int, int] | None:
    """The bytes that a process and its reaped children have read and written. None if it hides them."""
    try:
        with acting_as_owner(pid):
            words = Path(f"/proc/{pid}/io").read_bytes().split()
        return int(words[1]), int(words[3])
    except (OSError, IndexError):
        return None


def _transfers(pid: int) -> transfers.Transfers:
    with acting_as_owner(pid):
        return transfers.of(pid)


def _wakes_soon(process: Stat) -> bool:
    with acting_as_owner(process.pid):
        return timers.wakes_within(process.pid, LEAST_LIMIT_SECONDS)


def _folder_of(pid: int) -> str:
    """The working directory, unless it cannot hold the job's results. A confined job has only its own folder."""
    with suppress(OSError):
        if not processes.is_confined(pid) and (folder := str(Path(f"/proc/{pid}/cwd").readlink())) != "/":
            return folder
    return ""


def _as_owner(found: Iterable[Stat]) -> AbstractContextManager[object]:
    """Root reads the files of another user's job with that user's permissions."""
    for stat in found if os.geteuid() == 0 else ():
        with suppress(OSError):
            if (owner := Path(f"/proc/{stat.pid}").stat()).st_uid:
                return acting(JobUser("", owner.st_uid, owner.st_gid, (), ""))
    return nullcontext()
