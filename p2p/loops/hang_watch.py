"""Watches the progress of this node's attempts, reports those that seem to hang, and kills them if the leader says so.

`p2p.worker.hangs` gathers the evidence. The members of a gang always report, and learn the gang's progress in return.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from coordination.causes import HUNG
from coordination.errors import Refused
from coordination.leader.attempts.hangs import HangAnswer
from coordination.leader.term.leases import HangReport
from coordination.wording import span
from p2p.loops.base import Loop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.system.tasks import cancel_all, in_thread, spawn
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.hangs import probes, samples
from p2p.worker.hangs.activity import ProcessActivity
from p2p.worker.hangs.inquiry import LEAST_SECONDS, Inquiry, ProgressRhythm
from p2p.worker.hangs.output import OutputProgress, point_of
from p2p.worker.hangs.verdict import HangEvidence
from p2p.worker.inspection.processes import members
from p2p.worker.leader_errors import NO_ANSWER

TURNS = 12  # in the shortest suspicious silence
LATE_TURNS = 3  # if a turn is this late, the node was frozen or the machine suspended
HURRY_SHARE = 0.2  # of the interval, while the leader may order a gang's restart
MOST_PROBES = 4  # at a time


@dataclass(slots=True)
class _Attempt:
    job: LocalJob
    output: OutputProgress
    inquiry: Inquiry
    point: str = ""  # as of its last probe
    own_progress_at: float = -math.inf
    gang_progress_at: float = -math.inf
    probing: asyncio.Task[None] | None = None
    reported: tuple[bool, float] | None = None  # to the leader: whether it is suspected, and its longest silence


class HangWatchLoop(Loop):
    name = "HangWatchLoop"

    def __init__(
        self,
        worker: WorkerPullLoop,
        gpus: Callable[[], NodeGpuReading],
        save_stacks: Callable[[Key, str], Awaitable[object]],
        *,
        least_seconds: float = LEAST_SECONDS,
    ) -> None:
        super().__init__(least_seconds / TURNS)
        self._worker, self._gpus, self._save_stacks, self._least_seconds = worker, gpus, save_stacks, least_seconds
        self._attempts: dict[Key, _Attempt] = {}
        self._probing: set[asyncio.Task[None]] = set()
        self._turn_at = math.inf  # on a clock that advances during a suspend
        self.stats.update(probes=0, kills=0)

    async def clean_up(self) -> None:
        await cancel_all(self._probing)

    async def turn(self) -> None:
        self.interval_seconds = turn_seconds = self._least_seconds / TURNS
        if not (attempts := self._running()):
            return
        progress = await in_thread(lambda: [attempt.output.progress_at() for attempt in attempts])
        now, last_turn_at, self._turn_at = time.monotonic(), self._turn_at, time.clock_gettime(time.CLOCK_BOOTTIME)
        for attempt, printed_at in zip(attempts, progress, strict=True):
            attempt.own_progress_at = max(printed_at, attempt.job.progress.saved_at, attempt.job.progress.measured_at)
            if self._turn_at - last_turn_at >= LATE_TURNS * max(turn_seconds, 1.0):
                attempt.inquiry.excuse(now)
            attempt.job.progress.last_at = max(attempt.own_progress_at, attempt.gang_progress_at)
            attempt.inquiry.note_progress(attempt.job.progress.last_at, now)
        await self._sample([attempt for attempt in attempts if attempt.inquiry.wants_sample(now)])
        for attempt in sorted(attempts, key=lambda attempt: attempt.inquiry.probed_at):  # so that each gets its turn
            self._start_probe(attempt)
        await self._report(attempts)

    def _running(self) -> list[_Attempt]:
        """The attempts to watch, however young, since only samples from before a hang can make it certain. Services
        and sessions are silent by nature."""
        now, known = time.monotonic(), self._attempts
        self._attempts = {
            key: known.get(key)
            or _Attempt(
                job,
                OutputProgress(job.folder),
                Inquiry(ProgressRhythm(now, self._least_seconds), is_gang=job.nodes > 1),
            )
            for key, job in self._worker.allocations.jobs.items()
            if job.pid is not None and not job.ended
            if not (job.spec.service or job.spec.interactive)
        }
        for key in known.keys() - self._attempts.keys():
            if (probing := known[key].probing) is not None:
                probing.cancel()
        return list(self._attempts.values())

    # -- evidence ------------------------------------------------------------------------------------------------------

    async def _sample(self, attempts: list[_Attempt]) -> None:
        roots = {attempt.job.pid: attempt.job.key for attempt in attempts if attempt.job.pid is not None}
        gpus = {attempt.job.key: samples.gpus_of(attempt.job.gpu_grant, self._gpus()) for attempt in attempts}

        def take() -> list[samples.JobSample]:
            found = members(roots, self._worker.runner.runner_pid)
            return [samples.take((stat for stat, owner in found if owner == key), gpus[key]) for key in gpus]

        began_at = time.monotonic()
        for attempt, sample in zip(attempts, await in_thread(take) if attempts else (), strict=True):
            if not _was_paused(attempt.job, began_at):
                attempt.inquiry.add_sample(sample)

    def _start_probe(self, attempt: _Attempt) -> None:
        is_free = len(self._probing) < MOST_PROBES and attempt.probing not in self._probing
        if is_free and (activity := attempt.inquiry.due_probe(time.monotonic())) is not None:
            attempt.probing = spawn(self._probing, self._probe(attempt, activity), name=f"probe-of-{attempt.job.id}")

    async def _probe(self, attempt: _Attempt, activity: ProcessActivity) -> None:
        self.stats["probes"] += 1
        began_at = time.monotonic()
        try:
            attempt.point = await in_thread(point_of, attempt.job.folder)
            probe = await probes.take(activity)
            if probe.work or not _was_paused(attempt.job, began_at):
                attempt.inquiry.add_probe(activity, probe, began_at)
        except OSError as error:
            self._failed(error)

    # -- the leader ----------------------------------------------------------------------------------------------------

    async def _report(self, attempts: list[_Attempt]) -> None:
        now, due = time.monotonic(), []
        for attempt in attempts:
            job, finding = attempt.job, attempt.inquiry.finding(now)
            report = _report_of(attempt, finding, now)
            silence = span(report.silent_seconds)
            job.progress.hang = report.evidence and f"it has made no progress for {silence}: {report.evidence}"
            if finding is not None or job.nodes > 1 or attempt.reported != (False, report.longest_seconds):
                due.append((attempt, report))
        if not due:
            return
        try:
            answers = await self._worker.dispatcher.report_hangs(
                self._worker.allocations.node, [hang for _, hang in due]
            )
        except NO_ANSWER:
            answers = [HangAnswer(is_incomplete=True)] * len(due)
        for (attempt, report), answer in zip(due, answers, strict=True):
            await self._follow(attempt, report, answer, now)

    async def _follow(self, attempt: _Attempt, report: HangReport, answer: HangAnswer, sent_at: float) -> None:
        job, inquiry = attempt.job, attempt.inquiry
        if answer.is_incomplete:
            if job.nodes > 1:  # it may be waiting for a member that is cut off
                inquiry.excuse(time.monotonic())
            return
        attempt.reported = (bool(report.evidence), report.longest_seconds)
        inquiry.rhythm.longest_seconds = max(inquiry.rhythm.longest_seconds, answer.longest_seconds)
        if job.nodes > 1 and answer.progress_age_seconds is not None:
            attempt.gang_progress_at = sent_at - answer.progress_age_seconds
        if answer.restart:
            with suppress(Refused):
                await self._save_stacks(job.key, "before it was killed because it hung")
            self.stats["kills"] += 1
            await self._worker.kill_attempt(job, HUNG, answer.restart)
        elif job.nodes > 1 and report.is_certain and report.silent_seconds < 2 * inquiry.limit_seconds:
            self.interval_seconds = HURRY_SHARE * self._least_seconds / TURNS


def _was_paused(job: LocalJob, since: float) -> bool:
    """What a pause for a snapshot makes a job look like is no evidence of a hang, and no excuse for one."""
    return job.pausing.locked() or job.paused_at >= since


def _report_of(attempt: _Attempt, finding: HangEvidence | None, now: float) -> HangReport:
    job, rhythm = attempt.job, attempt.inquiry.rhythm
    evidence, doubt, in_collective = finding or HangEvidence("", "")
    return HangReport(
        job.id,
        job.attempt,
        job.rank,
        progress_age_seconds=now - attempt.own_progress_at if attempt.own_progress_at > -math.inf else None,
        silent_seconds=now - rhythm.silent_since,
        longest_seconds=rhythm.longest_seconds,
        point=attempt.point,
        evidence=job.mask.text(evidence),
        doubt=job.mask.text(doubt),
        in_collective=in_collective,
    )
