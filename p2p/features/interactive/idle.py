"""Stops interactive jobs that are idle for their `idle_seconds`, after a warning.

A job is active while it gets input (`entry.note_input`, which includes kernel activity), uses a GPU or keeps a CPU
busy. Nothing is stored: a node cannot know what happened while it was down, so the time starts again when it restarts.
Of a gang, only the first member is watched.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from coordination.causes import IDLE
from coordination.leader.term.leases import StopNotice
from coordination.wording import span
from p2p.features.interactive.in_job.entry import INPUT_FILE
from p2p.job_folder.folder_layout import IDLE_WARNING
from p2p.runner.client import ActivitySample
from p2p.runner.linux.posix_spawn import LOG_FLAGS
from p2p.system.job_user import acting
from p2p.system.tasks import wait_for_event
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.gpu.devices import IDLE_BELOW
from p2p.worker.hooks import AttemptHook
from p2p.worker.to_leader.activity import gpu_use_of

log = logging.getLogger(__name__)

POLL_SECONDS, SHORTEST_POLL_SECONDS, POLLS = 5.0, 0.2, 20  # at least `POLLS` in a job's idle time
WARNING_SECONDS = 600.0  # before the stop, or a third of the idle time if that is less
CPU_SHARE, CPU_SECONDS = 0.1, 60.0  # of one core, averaged over this time; editors and open tabs use less


@dataclass(slots=True)
class IdleClock:
    """Decides when a job is warned and stopped. Pure. Times are monotonic seconds."""

    limit: float
    active_at: float
    warned_at: float | None = None
    _input: int | None = None
    _cpu: tuple[float, float] | None = None  # the start of the current CPU window, and the CPU seconds until then

    @property
    def notice_seconds(self) -> float:
        return min(WARNING_SECONDS, self.limit / 3)

    def observe(self, now: float, *, input_stamp: int, cpu_seconds: float | None, gpu_percent: float | None) -> None:
        """`input_stamp` changes with every input. A GPU that cannot be measured does not count, because a program that
        uses one also uses a CPU."""
        has_input, self._input = input_stamp != self._input, input_stamp
        if self._has_computed(now, cpu_seconds) or has_input or (gpu_percent or 0.0) >= IDLE_BELOW:
            self.active_at, self.warned_at = now, None

    def _has_computed(self, now: float, cpu_seconds: float | None) -> bool:
        if cpu_seconds is None:
            return False
        since, before = self._cpu = self._cpu or (now, cpu_seconds)
        if now - since < min(CPU_SECONDS, self.limit / 4):
            return False
        self._cpu = now, cpu_seconds
        return cpu_seconds - before >= CPU_SHARE * (now - since)

    def take_warning(self, now: float) -> bool:
        """Whether to warn now. True once in each idle period."""
        is_due = self.warned_at is None and now - self.active_at >= self.limit - self.notice_seconds
        if is_due:
            self.warned_at = now
        return is_due

    def is_over(self, now: float) -> bool:
        return self.warned_at is not None and now - self.warned_at >= self.notice_seconds


class IdleWatch(AttemptHook):
    """`sample` measures the attempts' CPU time, and `stop` has the runner stop attempts."""

    def __init__(
        self,
        allocations: Allocations,
        sample: Callable[[], Awaitable[list[ActivitySample]]],
        stop: Callable[[list[StopNotice]], Awaitable[None]],
    ) -> None:
        self._allocations, self._sample, self._stop = allocations, sample, stop
        self._watched: dict[Key, tuple[LocalJob, IdleClock]] = {}
        self._added = asyncio.Event()

    def watch(self, job: LocalJob) -> None:
        if (limit := job.spec.idle_seconds) and not job.rank:
            self._watched[job.key] = job, IdleClock(limit, time.monotonic())
            self._added.set()

    async def run(self) -> None:
        while True:
            self._added.clear()
            self._watched = {key: watch for key, watch in self._watched.items() if not watch[0].ended}
            pauses = [min(clock.limit / POLLS, POLL_SECONDS) for _, clock in self._watched.values()]
            if pauses:
                await self._poll()
            await wait_for_event(self._added, max(min(pauses), SHORTEST_POLL_SECONDS) if pauses else None)

    async def _poll(self) -> None:
        cpu = {(sample.job, sample.attempt): sample.cpu_seconds for sample in await self._sample()}
        gpu = gpu_use_of(self._allocations)
        for job, clock in list(self._watched.values()):
            stamp, now = await asyncio.to_thread(_input_stamp, job), time.monotonic()
            clock.observe(now, input_stamp=stamp, cpu_seconds=cpu.get(job.key), gpu_percent=gpu.get(job.key))
            if clock.take_warning(now):
                await asyncio.to_thread(_warn, job, clock.notice_seconds)
            elif clock.is_over(now):
                await self._stop([StopNotice(*job.key, IDLE)])


def _input_stamp(job: LocalJob) -> int:
    """Creates the file if it is missing, because input is recorded only while it exists. Blocks."""
    path = job.folder / INPUT_FILE
    with suppress(OSError), acting(job.user):
        if not os.path.lexists(path):
            path.touch(exist_ok=False)
        return path.lstat().st_mtime_ns
    return 0


def _warn(job: LocalJob, seconds: float) -> None:
    """Writes to the job's log, and to the file from which `p2p.features.interactive.in_job.terminals` shows the
    warning. Blocks."""
    line = f"p2p: job {job.id} is idle, and stops in {span(seconds)} unless it is used.\n"
    for name, flags in (("stderr", 0), (IDLE_WARNING, os.O_TRUNC)):
        try:
            with (
                acting(job.user),
                os.fdopen(os.open(job.folder / name, LOG_FLAGS | os.O_NONBLOCK | flags, 0o600), "ab") as file,
            ):
                file.write(line.encode())
        except OSError as error:
            log.warning("job %s: the idle warning cannot be written to %s: %s", job.id, name, error)
