"""Sends the leader what a job's timeline needs from the worker (`coordination.queue.tables.attempt_notes`).

Each note is a journal entry, so a short first attempt has none, and a long one has a few.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise

from coordination.errors import Refused
from coordination.leader.attempts.attempt_notes import WorkerNote
from coordination.queue.tables.attempt_notes import Facts, Resumed
from p2p.job_folder.folder_layout import CHECKPOINT_FILE
from p2p.runner.client import AttemptReport
from p2p.system.job_user import acting
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.reports import progress_log, report_file
from p2p.worker.snapshots.resume_check.checks import ResumeChecks

log = logging.getLogger(__name__)

LOOK_SECONDS = 0.5
LONG_SECONDS = 60.0  # a first attempt has notes from this age
SOON_SECONDS = 2.0  # or from this one, if it has declared outputs or fails
OUTPUT = ("stdout", "stderr", progress_log.PROGRESS, report_file.REPORTS)
UNSEEN_ENDS = ("machine_restarted", "runner_lost")  # the runner noticed these exits only later
STEADY = 4  # consecutive outputs at similar intervals
JITTER_SECONDS = 0.5
LONGEST_SECONDS = 600.0  # after a longer silence, the program has probably been working without output
WATCH_SECONDS = 3_600.0


@dataclass(slots=True)
class _Watch:
    first_work: FirstWork
    output: Sequence[tuple[int, int]] = ()  # the time and size of each file that is not empty
    sent: Facts | None = None
    paces: dict[str, float] = field(default_factory=dict)
    paces_due: float = 0.0  # an age, which doubles


class AttemptNotes:
    def __init__(self, checks: ResumeChecks, allocations: Allocations, dispatcher: DispatcherClient) -> None:
        self._checks, self._allocations, self._dispatcher = checks, allocations, dispatcher
        self._watches: dict[Key, _Watch] = {}

    async def run(self) -> None:
        """A call that waits for the leader must not delay the looks at the output."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_looking())
            group.create_task(self._keep_sending())

    async def _keep_looking(self) -> None:
        async def look() -> None:
            self._watches = {key: watch for key, watch in self._watches.items() if key in self._allocations.jobs}
            await self._allocations.until_busy()
            running = [(job, self._watch(job)) for job in self._running()]
            if unsettled := [(job, watch) for job, watch in running if not watch.first_work.is_settled]:
                outputs = await asyncio.to_thread(list, (_written(job, OUTPUT) for job, _ in unsettled))
                for (job, watch), output in zip(unsettled, outputs, strict=True):
                    _note_output(job, watch, output)

        await run_periodically(look, LOOK_SECONDS, wait_first=True)

    async def _keep_sending(self) -> None:
        async def send_due() -> None:
            due = [job for job in self._running() if _is_due(job, time.time(), is_soon=job.spec.may_be_restored)]
            try:
                await self._send([(job, self._facts(job)) for job in due])
            except NO_ANSWER as error:
                log.debug("the notes about attempts will be sent again: %s", error)

        await run_periodically(send_due, 2 * LOOK_SECONDS, wait_first=True)

    async def before_results(self, ended: Iterable[tuple[AttemptReport, bool]]) -> None:
        """Sends the last notes of these attempts, each with whether it completed. Raises what the dispatcher raises."""
        jobs = ((self._allocations.jobs[report.key], report, ok) for report, ok in ended)
        due = [(job, report) for job, report, ok in jobs if _is_due(job, _ended(report), is_soon=not ok)]
        if due:
            times = await asyncio.to_thread(list, (_last_times(job, report) for job, report in due))
            await self._send([(job, self._facts(job) | last) for (job, _), last in zip(due, times, strict=True)])

    def _running(self) -> list[LocalJob]:
        return [job for job in self._allocations.jobs.values() if _is_noted(job) and not job.ended]

    def _watch(self, job: LocalJob) -> _Watch:
        if job.key not in self._watches:
            self._watches[job.key] = _Watch(FirstWork((job.started_ms or 0) / 1000, is_settled=_is_adopted(job)))
        return self._watches[job.key]

    def _facts(self, job: LocalJob) -> Facts:
        watch, facts = self._watch(job), Facts(started=job.started_ms or 0)
        if job.ended and not watch.first_work.is_settled:
            watch.first_work.give_up()
        if watch.first_work.at is not None:
            facts["working"] = round(watch.first_work.at * 1000)
        if job.attempt > 1 and (resumed := self._resumed(job)):
            facts["resumed"] = resumed
            if resumed == "read" and (at := self._resumed_from(job)):
                facts["save"] = round(at * 1000)
        age = time.time() - watch.first_work.started
        if (job.ended or age >= watch.paces_due) and (paces := job.pace and job.pace.per_second()):
            watch.paces, watch.paces_due = paces, 2 * age
        if watch.paces:
            facts["paces"] = watch.paces
        if job.gpus and job.nodes == 1 and job.shape["gpu_share"] == 1:
            models = sorted(gpu.model for gpu in self._allocations.total.gpus if gpu.uuid in job.gpus)
            if models and all(models):
                facts["gpu"] = ", ".join(f"{models.count(model)} x {model}" for model in dict.fromkeys(models))
        return facts

    def _resumed_from(self, job: LocalJob) -> float:
        """When the work was saved that the attempt continues."""
        if self._checks.details(job).has_checkpoint:
            return job.resumption.read_checkpoint_at or job.resumption.newest_checkpoint_at
        return job.resumption.continues_from

    def _resumed(self, job: LocalJob) -> Resumed | None:
        """None while that is open. An adopted attempt no longer knows what it was given."""
        seen, has_checkpoint = job.resumption, self._checks.details(job).has_checkpoint
        if seen.steps_restarted or (seen.replaced_unread and has_checkpoint and job.nodes == 1):
            return "restarted"
        if seen.has_read_restored and has_checkpoint:
            return "read"
        if seen.continues_from and not has_checkpoint:
            return "read"
        if _is_adopted(job):
            return None
        if job.spec.checkpoint is not None:
            return "given"
        if seen.has_read_restored is None and not has_checkpoint:
            return "nothing"
        is_open = seen.has_read_restored is False and not seen.replaced_unread and not job.ended
        return None if is_open else "unseen"

    async def _send(self, notes: Sequence[tuple[LocalJob, Facts]]) -> None:
        news = [(job, self._watch(job), facts) for job, facts in notes if facts != self._watch(job).sent]
        if not news:
            return
        items = [WorkerNote(*job.key, facts) for job, _, facts in news]
        try:
            await self._dispatcher.note_attempts(self._allocations.node, time.time_ns() // 1_000_000, items)
        except Refused as error:
            if error.status >= 500:  # a rejection must not hold back a result
                raise
        for _, watch, facts in news:
            watch.sent = facts


def _is_noted(job: LocalJob) -> bool:
    return job.started_ms is not None and not job.rank and not job.spec.interactive


def _is_adopted(job: LocalJob) -> bool:
    return job.gpu_use.given_ms is None


def _is_due(job: LocalJob, now: float, *, is_soon: bool) -> bool:
    age = now - (job.started_ms or 0) / 1000
    return (job.attempt > 1 or age >= (SOON_SECONDS if is_soon else LONG_SECONDS)) and _is_noted(job)


def _ended(report: AttemptReport) -> float:
    return report.ended_ms / 1000 if report.ended_ms else time.time()


def _note_output(job: LocalJob, watch: _Watch, output: Sequence[tuple[int, int]]) -> None:
    first_work, now = watch.first_work, time.time()
    if first_work.is_settled or job.ended:  # its last words are no work
        return
    if now - first_work.started > WATCH_SECONDS:
        first_work.give_up()
    elif output and output != watch.output:
        watch.output = output
        first_work.note_output(now)


def _last_times(job: LocalJob, report: AttemptReport) -> Facts:
    """Blocks."""
    facts = Facts(ended=round(_ended(report) * 1000))
    if report.reason in UNSEEN_ENDS:
        facts |= {"ended": max(_written(job, OUTPUT), default=(facts["ended"], 0))[0], "is_rough": True}
    for at, _ in _written(job, [CHECKPOINT_FILE]):
        if at >= (job.started_ms or 0):
            facts["checkpointed"] = at
    return facts


def _written(job: LocalJob, names: Iterable[str]) -> list[tuple[int, int]]:
    """The time in milliseconds and the size of those of these files that are not empty. Blocks."""
    found = []
    with acting(job.user):
        for name in names:
            with suppress(OSError):
                if (status := os.lstat(f"{job.directory}/{name}")).st_size:
                    found.append((status.st_mtime_ns // 1_000_000, status.st_size))
    return found


@dataclass(slots=True)
class FirstWork:
    """When a program began to work, judged by the times at which its output grew. Pure, in seconds.

    The first output is often a banner or a warning, after which the program loads its data. Work begins with the first
    steady output, and one interval before it, because a line reports a step that is done.
    """

    started: float
    is_settled: bool = False
    at: float | None = None
    _first: list[float] = field(default_factory=list)
    _newest: deque[float] = field(default_factory=lambda: deque(maxlen=STEADY))

    def note_output(self, now: float) -> None:
        self._first = [*self._first, now][:2]
        self._newest.append(now)
        gaps = [later - earlier for earlier, later in pairwise(self._newest)]
        if len(self._newest) == STEADY and max(gaps) <= 2 * min(gaps) + JITTER_SECONDS:
            self._settle(self._newest[0] - min(gaps))

    def give_up(self) -> None:
        """There will be no steady output, so the first two count. A single one may be the program's result."""
        self._settle(2 * self._first[0] - self._first[1] if len(self._first) == 2 else None)

    def _settle(self, at: float | None) -> None:
        self.is_settled = True
        self.at = None if at is None or at - self.started > LONGEST_SECONDS else max(at, self.started)
