"""Reports to the leader how an attempt was restored, and if it did not resume, always before its result."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterable, Sequence

from coordination import job_warnings
from coordination.errors import Refused
from coordination.jobs import error_text
from coordination.queue.commands import AttemptDone, ResumeCheck
from coordination.reads import resume_warnings
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.snapshots.resume_check.checks import ResumeChecks

log = logging.getLogger(__name__)

LOOK_SECONDS = 1.0
GANG_ROUNDS = 3  # a member's warning waits this many rounds, in which another member may report that it has read


class ResumeReports:
    def __init__(self, checks: ResumeChecks, allocations: Allocations, dispatcher: DispatcherClient) -> None:
        self._checks, self._allocations, self._dispatcher = checks, allocations, dispatcher
        self._sent: dict[Key, ResumeCheck] = {}
        self._rounds: dict[Key, int] = {}

    async def run(self) -> None:
        async def report() -> None:
            try:
                await self.turn()
            except NO_ANSWER as error:
                log.debug("whether attempts have resumed will be reported again: %s", error)

        await run_periodically(report, LOOK_SECONDS, wait_first=True)

    async def turn(self) -> None:
        jobs = self._allocations.jobs
        for known in (self._sent, self._rounds):
            for key in known.keys() - jobs.keys():
                del known[key]
        if gone := [key for key in self._checks.attempts if key not in jobs]:
            await asyncio.to_thread(self._checks.forget, gone)
        if pending := list(filter(self._checks.is_pending, jobs.values())):
            await asyncio.to_thread(self.update, pending)
        await self._send([check for check in self._unsent(jobs.values()) if not self._waits_for_gang(check)])

    def update(self, jobs: Iterable[LocalJob]) -> None:
        """See `ResumeChecks.update`. Blocks."""
        for job in jobs:
            self._checks.update(job)

    async def before_results(self, items: Iterable[AttemptDone]) -> None:
        """Sends what is left to report of these attempts. Raises what the dispatcher raises."""
        jobs = (self._allocations.jobs[item.id, item.attempt] for item in items if item.attempt > 1)
        try:
            await self._send(self._unsent(jobs))
        except Refused as error:
            if error.status not in (409, 422):  # a rejection must not hold back a result
                raise

    def _unsent(self, jobs: Iterable[LocalJob]) -> list[ResumeCheck]:
        worth_sending = filter(self._has_finding, jobs)
        return [check for job in worth_sending if (check := self._report_of(job)) != self._sent.get(job.key)]

    def _has_finding(self, job: LocalJob) -> bool:
        has_lost_checkpoint = job.resumption.replaced_unread and self._checks.details(job).has_checkpoint
        return bool(
            has_lost_checkpoint
            or job.resumption.steps_restarted
            or (job.resumption.has_read_restored and job.nodes > 1)
        )

    def _report_of(self, job: LocalJob) -> ResumeCheck:
        restored_from, checkpoint, saved, has_checkpoint = self._checks.details(job)
        texts = (checkpoint, saved if has_checkpoint else "", job.resumption.steps_restarted)
        checkpoint, saved, steps = (job.mask.text(text)[: resume_warnings.MOST_CHARS] for text in texts)
        return ResumeCheck(*job.key, bool(job.resumption.has_read_restored), saved, steps, restored_from, checkpoint)

    def _waits_for_gang(self, check: ResumeCheck) -> bool:
        key = (check.id, check.attempt)
        if check.has_read or check.steps or self._allocations.jobs[key].nodes == 1:
            return False
        self._rounds[key] = self._rounds.get(key, 0) + 1
        return self._rounds[key] <= GANG_ROUNDS

    async def _send(self, checks: Sequence[ResumeCheck]) -> None:
        if checks:
            await self._dispatcher.keep_resume_checks(checks)
            self._sent.update({(check.id, check.attempt): check for check in checks})


async def record_restore(dispatcher: DispatcherClient, job: LocalJob) -> None:
    """Has the queue record how the attempt resumes, before it starts. Raises the errors of a call to the leader."""
    if job.rank or not (job.preparation.resume_arguments or job.preparation.restore_warnings):
        return
    arguments = [job.mask.text(_printable(word)) for word in job.preparation.resume_arguments]
    warnings = job.masked(job.preparation.restore_warnings)
    text = error_text.joined(job_warnings.messages(warnings)) or ""
    try:
        await dispatcher.note_resume(*job.key, arguments, text, warnings)
    except Refused as error:
        if error.status != 422:  # the attempt can run without the record
            raise


def _printable(text: str) -> str:
    return os.fsencode(text).decode(errors="backslashreplace")
