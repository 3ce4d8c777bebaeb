"""Decides whether an attempt failed because the node's volume had reached a disk quota.

The program's message proves nothing: `torch.save` hides the error number, a full volume takes no log, and the quota may
be another volume's. So the node writes to its own volume after a failure. The message, or its absence, only chooses how
much it writes, because some programs delete their partial file. A large test may fill the volume, so it never runs
beside another job. The same loop runs `full_disk`, which handles a volume that is really full.
"""

from __future__ import annotations

import asyncio
import math
import re
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from signal import SIGHUP, SIGKILL, SIGTERM

from p2p.filestore.freeing.job_room import JobRoom
from p2p.filestore.quota.limit import FULL_BYTES, TURN_SECONDS, Quota
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.runner.client import AttemptReport
from p2p.runner.linux.processes import read_stat
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.system.tasks import wait_for_event
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.disk.full_disk import FullDisk

BRIEF_MS = 1_000  # briefer attempts share one test a second, so that they are not slowed down
EXIT_SECONDS = 10.0  # a program may take this long to exit after a failed write
LONG_SECONDS = 60.0  # a job that runs this long may fill the volume without any save
IDLE_SECONDS = 10.0  # between looks at the volume of a node without jobs
LEAST_SAVE_BYTES = 256 << 20  # assumed for a save that was not measured
LARGE_TEST_SHARE = 0.05  # the largest share of time for large tests that find nothing
_FAILED_WRITE = re.compile(
    r"dis[kc] quota exceeded|EDQUOT|(errno|os error) 122|file write failed|unexpected pos \d", re.I
)
_EXCEPTION = re.compile(r"(Error|Exception)\b")


class QuotaFaults:
    """Used only on the event loop. `jobs` are the node's attempts."""

    def __init__(self, quota: Quota, room: JobRoom, jobs: Mapping[Key, LocalJob], disk: FullDisk) -> None:
        self._quota = quota
        self._room = room
        self._jobs = jobs
        self._disk = disk
        self._looked_at = -math.inf
        self._held: dict[Key, tuple[LocalJob, AttemptReport]] = {}
        self._added = asyncio.Event()
        self._exited: set[Key] = set()  # whose end was not yet recorded at the last look
        self._tested_at = -math.inf
        self._large_test_at = -math.inf  # the earliest time of the next

    def holds(self, job: LocalJob, report: AttemptReport) -> bool:
        """Whether an exit must wait until `run` has tested the volume."""
        if job.ended or job.quota.is_exceeded is not None or (report.reason == "exit" and report.exit_code == 0):
            return False
        is_hinted = _mentions_failed_write(report)
        if report.reason != "exit" or report.signal in (SIGHUP, SIGKILL, SIGTERM):
            self._quota.is_suspected |= is_hinted
            return False
        is_brief = (report.ended_ms or 0) - (report.started_ms or 0) < BRIEF_MS
        is_tested = time.monotonic() - self._tested_at < TURN_SECONDS and not self._was_refused(report)
        if is_brief and is_tested and not is_hinted:
            return False
        self._held[job.key] = job, report
        self._added.set()
        return True

    async def run(self, release: Callable[[list[AttemptReport]], None]) -> None:
        """Examines the exits that are held, and passes them to `release`."""
        while True:
            while self._held:
                held = list(self._held.values())
                await asyncio.to_thread(self._examine, held)
                for job, report in held:
                    job.quota.is_exceeded = self._was_refused(report)
                    is_new = _unix_ms(self._quota.learned_at) >= (report.started_ms or 0)
                    job.quota.was_unknown = job.quota.is_exceeded and is_new
                    del self._held[job.key]
                release([report for _, report in held])
            self._added.clear()
            if self._jobs or self._disk.awaits_room or time.monotonic() - self._looked_at >= IDLE_SECONDS:
                running = [job for job in self._jobs.values() if job.started_ms is not None and not job.ended]
                await asyncio.to_thread(self._look, running)
            await wait_for_event(self._added, TURN_SECONDS)

    def _examine(self, held: Collection[tuple[LocalJob, AttemptReport]]) -> None:
        self._disk.look()
        began = time.monotonic()
        unexplained = [report for _, report in held if not self._was_refused(report)]
        is_hinted = any(_mentions_failed_write(report) or self._may_lack_its_message(report) for report in unexplained)
        is_large = is_hinted and began >= self._large_test_at and not self._has_other_jobs()
        size = max(self._largest_save(), LEAST_SAVE_BYTES) if is_large else FULL_BYTES
        self._count_outputs(list(self._jobs.values()))
        if not unexplained or self._quota.check(size, lambda: is_large and self._has_other_jobs()):
            self._quota.ballast.drop()
        elif is_large:
            self._large_test_at = began + (time.monotonic() - began) / LARGE_TEST_SHARE
        self._tested_at = time.monotonic()

    def _may_lack_its_message(self, report: AttemptReport) -> bool:
        """A network volume frees a deleted file late, so it may have rejected the message and have room by now."""
        is_silent = report.signal is None and _EXCEPTION.search(report.error or "") is None
        return is_silent and self._largest_save() >= LARGE_BYTES and not self._quota.is_local

    def _has_other_jobs(self) -> bool:
        return any(not job.ended and job.key not in self._held for job in list(self._jobs.values()))

    def _look(self, running: Collection[LocalJob]) -> None:
        """The runner reports an exit only once it has recorded it, which it cannot do on a full volume. Neither can
        this node's journal record the result of an attempt whose preparation has filled the volume."""
        self._looked_at = time.monotonic()
        self._disk.look()
        exited = {job.key for job in running if job.pid is not None and read_stat(job.pid) is None}
        exited |= {job.key for job in list(self._jobs.values()) if job.ended and job.started_ms is None}
        is_stuck = bool(exited & self._exited) and time.monotonic() - self._tested_at >= EXIT_SECONDS
        self._exited = exited
        if is_stuck or (running and self._quota.capacity is not None):
            self._count_outputs(running)
        if is_stuck:
            self._tested_at = time.monotonic()
            if self._quota.check():
                self._quota.ballast.drop()
        if self._needs_ballast(running):
            self._disk.keep_ballast()

    def _needs_ballast(self, running: Collection[LocalJob]) -> bool:
        calm_seconds = time.monotonic() - self._quota.refused_at
        if calm_seconds >= LONG_SECONDS and self._disk.needs_early_ballast():
            return True
        if not running:
            return False
        longest_seconds = time.time() - min(job.started_ms or 0 for job in running) / 1000
        may_fill = longest_seconds >= LONG_SECONDS or self._largest_save() >= LARGE_BYTES
        return may_fill and calm_seconds >= min(LONG_SECONDS, longest_seconds)

    def _count_outputs(self, jobs: Collection[LocalJob]) -> None:
        """A confined job must not choose what the node counts."""
        writers = [job for job in jobs if job.spec.output_paths and job.started_ms and not job.spec.confined]
        with suppress(OSError):
            self._quota.count_also(place.path for job in writers for place in SnapshotPlaces(job).declared)

    def _largest_save(self) -> int:
        return max((tenant.save_bytes for tenant in self._room.tenants), default=0)

    def _was_refused(self, report: AttemptReport) -> bool:
        """Whether the node got EDQUOT shortly before the attempt's exit, or since."""
        since_ms = max(report.started_ms or 0, (report.ended_ms or 0) - EXIT_SECONDS * 1000)
        return _unix_ms(self._quota.refused_at) >= since_ms


def _unix_ms(monotonic: float) -> float:
    return (monotonic + time.time() - time.monotonic()) * 1000


def _mentions_failed_write(report: AttemptReport) -> bool:
    return _FAILED_WRITE.search(report.error or "") is not None
