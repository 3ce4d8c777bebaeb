"""Kills orphans, which are the job processes of an earlier runner that was killed.

They are not adopted, because their exit status can never be known. A process belongs to a recorded attempt if it is in
the session of the recorded main process, if it has the attempt's tag, or if its environment names the job, attempt and
directory. Pids are reused, so processes are identified by pid and start time.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Iterable
from pathlib import Path

from p2p.runner.attempts import MAIN_SHARE, RUNNING, RunnerAttempt
from p2p.runner.linux import processes, tags
from p2p.runner.linux.processes import JobMark, Stat

PROCESS_NAME = "p2p-runner"  # the runner's name in ps
QUIET_LOOKS = 2  # a scan can miss a process that is forked meanwhile; two in a row cannot

MACHINE_RESTARTED = "the machine restarted while this job ran"
ENDED = "the runner was killed while this job ran; its orphaned process group was stopped"
GONE = "the runner was killed while this job ran; its exit status is unknown"


class _Orphan:
    def __init__(self, attempt: RunnerAttempt, now: float) -> None:
        self.attempt = attempt
        self.members: dict[int, int] = {}  # pid -> start time
        self.signalled: set[tuple[int, int]] = set()
        # Until then only the main process is signalled. `signal_group` is not recorded, so the default applies.
        self.others_at = now + attempt.grace_seconds * MAIN_SHARE
        self.kill_at = now + attempt.grace_seconds
        self.quiet_looks = 0
        self.tag = tags.ProcessTag(attempt.job, attempt.attempt, attempt.directory).value

    @property
    def mark(self) -> JobMark:
        return JobMark(self.attempt.job, self.attempt.attempt, self.attempt.directory)


class Orphans:
    """Call ``look()``, which blocks for one scan of /proc, until ``done``. Not thread-safe."""

    def __init__(self, attempts: Iterable[RunnerAttempt]) -> None:
        self._marks: dict[tuple[int, int], JobMark | None] = {}
        self._tags: dict[int, int | None] = {}  # by pid, of the last scan
        self._boot_id = processes.boot_id()
        self._orphans = [_Orphan(attempt, time.monotonic()) for attempt in attempts]

    @property
    def done(self) -> bool:
        return not self._orphans

    def look(self) -> list[RunnerAttempt]:
        """Signals the remaining processes. Returns the attempts that have none left."""
        stats = {stat.pid: stat for stat in processes.scan() if stat.alive}
        marks = self._read_marks(stats)
        self._tags = {pid: tags.of(pid) for pid in stats}
        ended = [orphan for orphan in self._orphans if self._end(orphan, stats, marks)]
        self._orphans = [orphan for orphan in self._orphans if orphan not in ended]
        return [_describe(orphan, self._boot_id) for orphan in ended]

    def find_unrecorded(self, data_directory: Path) -> list[RunnerAttempt]:
        """Finds jobs in ``data_directory`` that have no live runner. Used when the records were lost."""
        stats = {stat.pid: stat for stat in processes.scan() if stat.alive}
        known = {orphan.mark for orphan in self._orphans}
        found: dict[JobMark, RunnerAttempt] = {}
        own = (data_directory, (data_directory / "jobs").resolve())  # the second may be a link to another place
        for (pid, _), mark in self._read_marks(stats).items():
            if mark is None or mark in known or mark in found or not any(map(Path(mark.directory).is_relative_to, own)):
                continue
            main = stats.get(stats[pid].session, stats[pid])
            if processes.name_of(main.parent) == PROCESS_NAME:
                continue  # a job of another node, whose runner is alive
            found[mark] = _from_mark(mark, self._boot_id)
        self._orphans += [_Orphan(attempt, time.monotonic()) for attempt in found.values()]
        return list(found.values())

    def _read_marks(self, stats: dict[int, Stat]) -> dict[tuple[int, int], JobMark | None]:
        """The job mark of every process. Each is read once, because /proc/PID/environ never changes."""
        present = {(stat.pid, stat.start) for stat in stats.values()}
        self._marks = {
            identity: self._marks[identity] if identity in self._marks else processes.mark_of(identity[0])
            for identity in present
        }
        return self._marks

    def _end(self, orphan: _Orphan, stats: dict[int, Stat], marks: dict[tuple[int, int], JobMark | None]) -> bool:
        """Signals the processes of an attempt; True if two scans in a row have found none."""
        attempt = orphan.attempt
        if attempt.boot_id != self._boot_id:
            return True
        main = stats.get(attempt.pid or 0)
        main_lives = main is not None and main.start == attempt.pid_start
        for stat in stats.values():
            is_marked = marks[(stat.pid, stat.start)] == orphan.mark or self._tags[stat.pid] == orphan.tag
            if is_marked or (main_lives and stat.session == attempt.pid):
                orphan.members[stat.pid] = stat.start
        alive = [(pid, start) for pid, start in orphan.members.items() if pid in stats and stats[pid].start == start]
        if not alive:
            orphan.quiet_looks += 1
            return orphan.quiet_looks >= QUIET_LOOKS
        orphan.quiet_looks = 0
        self._signal(orphan, alive)
        return False

    def _signal(self, orphan: _Orphan, alive: list[tuple[int, int]]) -> None:
        now = time.monotonic()
        number = signal.SIGKILL if now >= orphan.kill_at else signal.SIGTERM
        main = (orphan.attempt.pid or 0, orphan.attempt.pid_start or 0)
        for pid, start in [main] if main in alive and now < orphan.others_at else alive:
            if number == signal.SIGKILL or (pid, start) not in orphan.signalled:
                orphan.signalled.add((pid, start))
                processes.signal_exactly(pid, start, number)
                processes.signal_exactly(pid, start, signal.SIGCONT)


def _describe(orphan: _Orphan, boot_id: str) -> RunnerAttempt:
    attempt = orphan.attempt
    if attempt.boot_id != boot_id:
        attempt.ending, attempt.ending_error = "machine_restarted", MACHINE_RESTARTED
    else:
        attempt.ending, attempt.ending_error = "runner_lost", ENDED if orphan.members else GONE
    return attempt


def _from_mark(mark: JobMark, boot_id: str) -> RunnerAttempt:
    return RunnerAttempt(
        job=mark.job,
        attempt=mark.attempt,
        directory=mark.directory,
        grace_seconds=5.0,  # the requested grace is lost with the record
        log_cap_bytes=0,
        command="",
        boot_id=boot_id,
        state=RUNNING,
    )
