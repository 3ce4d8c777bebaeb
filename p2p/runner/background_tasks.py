"""The daemon's background tasks: log caps, memory limits, activity samples and the cleanup of orphans.

They may block on /proc or a slow disk, so they read on two threads: one for the log caps, which must keep up with the
writers, and one for the rest. A task that raises is logged and restarted, so that a bug cannot kill the node's jobs.
"""

from __future__ import annotations

import asyncio
import os
import time
import traceback
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from p2p.runner.attempts import RunnerAttempt
from p2p.runner.linux import process_tree
from p2p.runner.logs import LEAST_SECONDS
from p2p.runner.memory import MemoryWatch
from p2p.runner.orphans import Orphans
from p2p.runner.protocol import ActivitySample, Key, ProtocolError
from p2p.runner.session import RunnerSession
from p2p.runner.supervisor import ProcessSupervisor

LOG_TURN_SECONDS = 0.05  # each iteration checks the next batch of attempts
LOG_LOOKS_AT_ONCE = 256  # the batch size, which bounds the cost of many quiet jobs
LOG_LOOK_SECONDS = 0.01  # between two checks of a large, quiet file, if there are few of them
LOG_LOOK_EACH_SECONDS = 0.001  # the same per attempt, if there are many; a check costs 1 % of this
ORPHAN_LOOK_SECONDS = 0.05
ROUND_SECONDS = 1.0
MAX_WAITING_SAMPLES = 100


class BackgroundTasks:
    def __init__(self, *, supervisor: ProcessSupervisor, orphans: Orphans, log: Callable[[str], None]) -> None:
        self._supervisor = supervisor
        self._orphans = orphans
        self._log = log
        self._thread = ThreadPoolExecutor(1, "observer")
        self._log_thread = ThreadPoolExecutor(1, "logs")
        self._samples: asyncio.Queue[tuple[RunnerSession, Any]] = asyncio.Queue(MAX_WAITING_SAMPLES)

    async def restart_after_errors(self, task: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                await task()
                return
            except Exception:
                self._log(traceback.format_exc())
                await asyncio.sleep(ROUND_SECONDS)

    async def cap_logs(self) -> None:
        loop = asyncio.get_running_loop()
        position = 0
        while True:
            running = self._supervisor.running()
            position = 0 if position >= len(running) else position
            some = running[position : position + LOG_LOOKS_AT_ONCE]
            position += LOG_LOOKS_AT_ONCE
            if not running:
                self._supervisor.busy.clear()
                await self._supervisor.busy.wait()
                continue
            await loop.run_in_executor(self._log_thread, _cap_for_a_turn, some, self._supervisor.starting)

    async def end_orphans(self) -> None:
        while not self._orphans.done:
            for attempt in await self._observe(self._orphans.look):
                self._log(f"{attempt.key}: {attempt.ending_error}")
                self._supervisor.finish(attempt)
            await asyncio.sleep(ORPHAN_LOOK_SECONDS)

    def find_unrecorded(self, data_directory: Path) -> list[RunnerAttempt]:
        """Finds running attempts that have no record. Call this before a client can connect and start one again."""
        found = self._orphans.find_unrecorded(data_directory)
        for attempt in found:
            self._log(f"{attempt.key}: found running without a record")
        return found

    def request_sample(self, session: RunnerSession, number: Any) -> None:
        try:
            self._samples.put_nowait((session, number))
        except asyncio.QueueFull:
            raise ProtocolError(f"more than {MAX_WAITING_SAMPLES} samples are pending") from None

    async def answer_samples(self) -> None:
        while True:
            session, number = await self._samples.get()
            look = partial(_sample_activity, self._supervisor.running(), self._supervisor.roots())
            session.send_sample(number, await self._observe(look))

    async def watch_memory(self) -> None:
        """Polls the attempts whose memory limit no cgroup enforces."""
        supervisor, watch = self._supervisor, MemoryWatch()
        while True:
            supervisor.limited.clear()
            watched = supervisor.watched()
            if not watched:
                await supervisor.limited.wait()
                continue
            over, pause = await self._observe(partial(watch.look, watched, supervisor.roots()))
            for attempt, used_mb in over:
                supervisor.exceeded(attempt, used_mb)
            await asyncio.sleep(pause)

    async def run_every_second(self, function: Callable[[], None]) -> None:
        """Calls ``function``, and reaps processes, in case a SIGCHLD was missed."""
        while True:
            await asyncio.sleep(ROUND_SECONDS)
            self._supervisor.reap()
            function()

    async def _observe(self, look: Callable[[], Any]) -> Any:
        return await asyncio.get_running_loop().run_in_executor(self._thread, look)


def _cap_for_a_turn(attempts: list[RunnerAttempt], starting: int) -> None:
    """Enforces the log caps for one iteration. Growing and large files are checked more often than the others."""
    quiet = min(max(LOG_LOOK_SECONDS, LOG_LOOK_EACH_SECONDS * (len(attempts) + starting)), LOG_TURN_SECONDS)
    now = time.monotonic()
    end, due = now + LOG_TURN_SECONDS, dict.fromkeys(attempts, now)
    while now < end:
        for attempt, at in due.items():
            if at <= now:
                logs = attempt.logs  # None if it has finished
                pause = LOG_TURN_SECONDS if logs is None else logs.enforce()
                due[attempt] = now + (min(pause, quiet) if logs is not None and logs.is_large else pause)
        time.sleep(max(min(*due.values(), end) - time.monotonic(), LEAST_SECONDS))
        now = time.monotonic()


def _sample_activity(attempts: Sequence[RunnerAttempt], roots: Mapping[int, RunnerAttempt]) -> list[ActivitySample]:
    """Scans /proc once, and omits attempts that finish meanwhile. Blocks. For ``roots``, see
    ``process_tree.members``."""
    cpu_seconds: defaultdict[Key, float] = defaultdict(float)
    rss_mb: defaultdict[Key, float] = defaultdict(float)
    for stat, owner in process_tree.members(roots):
        cpu_seconds[owner.key] += stat.cpu_seconds
        rss_mb[owner.key] += stat.rss_mb
    samples = []
    for attempt in attempts:
        logs = attempt.logs
        if attempt.pid is None or logs is None:
            continue  # it has finished since the sample was requested
        samples.append(
            ActivitySample(
                job=attempt.job,
                attempt=attempt.attempt,
                cpu_seconds=round(cpu_seconds[attempt.key] + attempt.stray_cpu_seconds, 2),
                rss_mb=round(rss_mb[attempt.key], 2),
                stdout_bytes=logs.stdout.written_bytes(),
                stderr_bytes=logs.stderr.written_bytes(),
                progress_mtime_ms=_mtime_ms(attempt.directory + "/progress.json"),
                over_memory_mb=round(attempt.over_memory_mb, 1),
            )
        )
    return samples


def _mtime_ms(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns // 1_000_000  # noqa: PTH116
    except OSError:
        return 0
