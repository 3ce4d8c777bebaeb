"""Sends the heartbeats of this node's attempts, which renew their leases. `activity` decides what they report.

A late heartbeat is not cancelled, and does not hold back the next one. The late one renews the leases if the uplink is
full, and the next one does if a connection has died silently.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import chain
from typing import Any

from coordination import job_warnings
from coordination.errors import OutcomeUnknown
from coordination.job_warnings import JobWarning
from coordination.jobs import error_text
from coordination.leader.attempts.heartbeats import Beat, LiveWarning
from coordination.leader.term.leases import AttemptId, StopNotice
from p2p.runner.client import ActivitySample
from p2p.system.tasks import cancel_all, wait_for_event
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import STARTED, Phase
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.to_leader.activity import activity_of, changed_progress, gpu_use_of

BEAT_GAP_SECONDS = 0.05  # starts within this time are reported together
GAP_EACH_SECONDS = 0.02  # or this long for each start of the last report: many short jobs then need only their results
LONGEST_GAP_SECONDS = 0.5
LOOK_SECONDS = 0.5  # between checks of what jobs wait for before they start
STRICT_SHARE = 0.8  # of a lease: a strict job is stopped this long after the last renewal
LAST_TRIES_SECONDS = 0.5  # between heartbeats from then on, until the lease lapses
LATE_SECONDS = 3.0  # how long a heartbeat may hold back the next one
PROMPT_SECONDS = 1.0  # the same for the last tries. After a slower heartbeat, the next one counts as delayed
REPEATED_BYTES = 1 << 20  # of repeated progress reports in one heartbeat; the others follow in the next ones


class HeartbeatSender:
    """Reports all attempts every `heartbeat_seconds`, and a newly started one immediately."""

    def __init__(
        self,
        dispatcher: DispatcherClient,
        allocations: Allocations,
        *,
        heartbeat_seconds: float,
        lease_seconds: float,
        sample: Callable[[], Awaitable[dict[Key, ActivitySample]]],
        stop: Callable[[list[StopNotice]], Awaitable[None]],
        on_error: Callable[[Exception], None],
    ) -> None:
        self._dispatcher, self._allocations = dispatcher, allocations
        self._heartbeat_seconds, self._lease_seconds = heartbeat_seconds, lease_seconds
        self._sample, self._stop, self._on_error = sample, stop, on_error
        self._attempt_started = asyncio.Event()
        self._renewed = asyncio.Event()
        self._renewed_at = 0  # when the last complete heartbeat that got a response was sent
        self._progress = ProgressOutbox()
        self._leaders_seen = 0
        self._preparing: dict[Key, str] = {}
        self._late: set[asyncio.Task[None]] = set()
        self._unanswered: list[asyncio.Task[Any]] = []  # the tasks that wait for the leader, the oldest first
        self._was_slow = False

    def poke(self) -> None:
        """Triggers a report of newly started attempts."""
        self._attempt_started.set()

    @property
    def leases_lapsed(self) -> bool:
        """Whether this node has attempts that the leader may have given up, because a whole lease passed without a
        heartbeat. The next heartbeat resumes them, unless their jobs have been claimed again by then."""
        silent_ms = self._dispatcher.mono_ms() - self._renewed_at
        return bool(self._allocations.jobs) and silent_ms >= self._lease_seconds * 1000

    @property
    def _is_about_to_lapse(self) -> bool:
        return self._dispatcher.mono_ms() - self._renewed_at >= self._lease_seconds * 1000 * STRICT_SHARE

    async def wait_for_renewal(self) -> None:
        """Waits until a heartbeat gets a response, for one period at most."""
        self._renewed.clear()
        await wait_for_event(self._renewed, self._heartbeat_seconds)

    async def run(self) -> None:
        try:
            await self._keep_sending()
        finally:
            await cancel_all(self._late)
            self._late.clear()

    async def _keep_sending(self) -> None:
        loop = asyncio.get_running_loop()
        next_full = loop.time()
        while True:
            self._attempt_started.clear()
            full = loop.time() >= next_full
            gap_seconds = 0.0
            try:
                if full:
                    next_full = loop.time() + self._heartbeat_seconds
                    samples = await self._sample()
                    await self._send_in_time(list(self._allocations.jobs.values()), samples, whole=True)
                else:
                    jobs = self._allocations.jobs.values()
                    unreported = [job for job in jobs if job.phase in STARTED and not job.heartbeat.start_reported]
                    if news := unreported + self._newly_preparing():
                        gap_seconds = min(len(news) * GAP_EACH_SECONDS, LONGEST_GAP_SECONDS)
                        await self._send_in_time(news, {}, whole=False)
            except NO_ANSWER as error:
                self._on_error(error)
                await self._stop_strict()
                if self._allocations.jobs and self._is_about_to_lapse and not self.leases_lapsed:
                    next_full = min(next_full, loop.time() + LAST_TRIES_SECONDS)
            await asyncio.sleep(max(min(gap_seconds, next_full - loop.time()), BEAT_GAP_SECONDS))
            is_preparing = any(job.phase is Phase.PREPARING for job in self._allocations.jobs.values())
            seconds = next_full - loop.time()
            await wait_for_event(self._attempt_started, min(seconds, LOOK_SECONDS) if is_preparing else seconds)

    async def _send_in_time(self, jobs: list[LocalJob], samples: dict[Key, ActivitySample], *, whole: bool) -> None:
        """Raises OutcomeUnknown if the response is late. The heartbeat then continues in the background."""
        self._forget_finished()
        seconds = PROMPT_SECONDS if self._is_about_to_lapse and not self.leases_lapsed else LATE_SECONDS
        sending = asyncio.create_task(self.send(jobs, samples, first=False, whole=whole), name="heartbeat")
        self._late.add(sending)
        await asyncio.wait([sending], timeout=seconds)
        if not sending.done():
            raise OutcomeUnknown(f"the leader has not responded to a heartbeat within {seconds:g} s")
        self._late.remove(sending)
        if not sending.cancelled():
            sending.result()

    def _forget_finished(self) -> None:
        """Raises the unexpected errors of late heartbeats."""
        finished = {task for task in self._late if task.done()}
        self._late -= finished
        for task in finished:
            with suppress(asyncio.CancelledError, *NO_ANSWER):
                task.result()

    @contextmanager
    def _exchange(self, *, whole: bool) -> Iterator[None]:
        """Surrounds the call. A complete heartbeat that gets its response makes the earlier ones obsolete."""
        this = asyncio.current_task()
        assert this is not None
        sent_at = self._dispatcher.mono_ms()
        self._unanswered.append(this)
        try:
            yield
            self._was_slow = self._dispatcher.mono_ms() - sent_at >= PROMPT_SECONDS * 1000
            if whole:
                self._renewed_at = sent_at
                self._renewed.set()
                for earlier in self._unanswered[: self._unanswered.index(this)]:
                    earlier.cancel()
        finally:
            self._unanswered.remove(this)

    def _newly_preparing(self) -> list[LocalJob]:
        """The jobs whose preparation has reached another step since the last call."""
        jobs = [job for job in self._allocations.jobs.values() if job.phase is Phase.PREPARING and job.doing]
        before, self._preparing = self._preparing, {job.key: job.doing for job in jobs}
        return [job for job in jobs if before.get(job.key) != job.doing]

    async def send(
        self, jobs: list[LocalJob], samples: dict[Key, ActivitySample], *, first: bool, whole: bool = False
    ) -> None:
        progress = await self._due_progress(jobs, samples) if samples else {}
        use = gpu_use_of(self._allocations)
        signs = (activity_of(job, samples.get(job.key), progress.get(job.key), use.get(job.key)) for job in jobs)
        beats = [Beat(sign, job.started_ms) for sign, job in zip(signs, jobs, strict=True)]
        warnings = []
        cleared = []
        for job in jobs:
            if warning := _warning_of(job):
                warnings.append(LiveWarning(*job.key, warning["message"], [warning]))
                job.heartbeat.has_warned = True
            elif job.heartbeat.has_warned:
                warnings.append(LiveWarning(*job.key, "", []))
                cleared.append(job)
        saves = [save for job in jobs if (save := job.protection.report(*job.key, self._dispatcher.notice_seconds))]
        is_delayed = self._was_slow or bool(self._unanswered)
        with self._exchange(whole=first or whole):
            stale, cancelled = await self._dispatcher.heartbeat(
                self._allocations.node,
                beats,
                first=first,
                whole=whole,
                moving=[AttemptId(*job.key) for job in jobs if job.moves_files],
                warnings=warnings,
                saves=saves,
                is_delayed=is_delayed,
            )
        self._progress.sent(progress)
        for job in cleared:
            job.heartbeat.has_warned = False
        for job, beat in zip(jobs, beats, strict=True):  # a job may have started since
            job.heartbeat.start_reported = job.heartbeat.start_reported or beat.started_ms is not None
        for reason, attempts in (("stale", stale), ("cancelled", cancelled)):
            await self._stop([StopNotice(*attempt, reason) for attempt in attempts])

    async def _due_progress(self, jobs: list[LocalJob], samples: dict[Key, ActivitySample]) -> dict[Key, bytes]:
        changed = await asyncio.to_thread(changed_progress, jobs, samples)
        if self._leaders_seen != self._dispatcher.leaders_seen or self.leases_lapsed:
            self._leaders_seen = self._dispatcher.leaders_seen
            self._progress.repeat_all()
        return self._progress.due(changed, samples)

    async def _stop_strict(self) -> None:
        """Stops jobs with ``fence: strict`` before their lease could pass to another worker."""
        if self._is_about_to_lapse:
            await self._stop([StopNotice(job.id, job.attempt, "lease_lost") for job in self._strict_jobs()])

    def _strict_jobs(self) -> list[LocalJob]:
        return [job for job in self._allocations.jobs.values() if job.spec.fence == "strict"]


def forget_start(job: LocalJob) -> None:
    """Has the attempt's start reported again, after a reconnect to the runner."""
    job.heartbeat.start_reported = False


def _warning_of(job: LocalJob) -> JobWarning | None:
    """The most important warning. Only an interactive job outlives the fault of its GPU."""
    found = [
        *job.gpu_use.warnings,
        *job.gang_warnings,
        *filter(job_warnings.GPU_NAMES.matches, job.preparation.warnings),
    ]
    if job.spec.interactive and (fault := job.gpu_use.fault) is not None:
        advice = "Save your work, and start a new job to get another GPU"
        found.insert(0, job_warnings.GPU_FAILED(f"{fault.message}. {advice}"))
    found += chain(*job.following.warnings.values())
    if text := error_text.joined(job_warnings.messages(job.environment.warnings)):
        found.append(job.environment.warnings[0] | {"message": text})
    if job.image_remarks.note:
        found.append(job_warnings.IMAGE(job.image_remarks.note))
    return job.masked(found)[0] if found else None


class ProgressOutbox:
    """The newest progress report of each running attempt.

    A leader keeps progress only in memory, and a job may not write its progress again for hours. Each report is
    therefore sent until a heartbeat that carries it gets a response, and again to every new leader.
    """

    def __init__(self) -> None:
        self._newest: dict[Key, bytes] = {}
        self._unsent: set[Key] = set()

    def repeat_all(self) -> None:
        """Notes that the leader may not have any of the reports."""
        self._unsent = set(self._newest)

    def due(self, changed: Mapping[Key, bytes], running: Collection[Key]) -> dict[Key, bytes]:
        """The reports for the next heartbeat: those that have `changed`, and earlier ones that the leader lacks."""
        self._newest = {key: report for key, report in {**self._newest, **changed}.items() if key in running}
        self._unsent = self._newest.keys() & self._unsent.union(changed)
        due, room = dict(changed), REPEATED_BYTES
        for key in self._unsent.difference(changed):
            if (room := room - len(self._newest[key])) < 0:
                break
            due[key] = self._newest[key]
        return due

    def sent(self, reports: Mapping[Key, bytes]) -> None:
        self._unsent -= {key for key, report in reports.items() if self._newest.get(key) == report}
