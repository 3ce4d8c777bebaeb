"""Takes exited attempts through the stages of `finishing`, and delivers their results to the leader in batches."""

from __future__ import annotations

import asyncio
import signal
import time
from collections import Counter
from collections.abc import Callable, Container
from functools import partial
from itertools import islice

from coordination.causes import SERVICE_EXITED
from coordination.queue.commands import AttemptDone
from p2p.runner.client import AttemptReport, RunnerClient
from p2p.system.tasks import wait_for_event
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.lifecycle import folder_takeover
from p2p.worker.lifecycle.cohorts import Cohorts
from p2p.worker.lifecycle.finishing import ExitBatch, Finisher
from p2p.worker.lifecycle.job_files import ran_to_end
from p2p.worker.lifecycle.results import collect_results
from p2p.worker.logs.job_logs import JobLogs, Noted

REPORT_BATCH = 500


class ResultOutbox:
    """Results that no leader has accepted yet. The runner keeps each one on disk until it is acknowledged."""

    def __init__(
        self,
        dispatcher: DispatcherClient,
        allocations: Allocations,
        stats: Counter[str],
        finisher: Finisher,
        before_send: Callable[[], None] = lambda: None,
    ) -> None:
        self._dispatcher, self._allocations, self._stats = dispatcher, allocations, stats
        self._finisher, self._logs = finisher, finisher.parts.logs
        self._before_send = before_send
        self.cohorts = Cohorts()
        self._logs_seen: set[Key] = set()
        # Results that wait for their logs. The report is here once it waits for nothing else.
        self._awaiting_logs: dict[Key, AttemptReport | None] = {}
        self._reports: dict[Key, AttemptReport] = {}
        self._looking = asyncio.Lock()
        self._sending: set[Key] = set()
        self.added, self.delivered = asyncio.Event(), asyncio.Event()
        self.ended: Counter[str] = Counter()  # see `WorkerPullLoop.ended`

    def __len__(self) -> int:
        return len(self._reports)

    def add(self, report: AttemptReport) -> None:
        job = self._allocations.jobs[report.key]
        job.enter(Phase.ENDED)
        if job.spec.service and not job.rank and ran_to_end(report):
            report = report._replace(reason=SERVICE_EXITED, error="exit code 0")  # the next attempt needs its state
        self._finisher.note_exit(job, report)
        self._reports[report.key] = report
        self.cohorts.arrive(report, time.monotonic())
        self.added.set()

    @property
    def has_terminated(self) -> bool:
        return any(map(_was_terminated, self._reports.values()))

    def excuse_terminated(self) -> list[LocalJob]:
        """Reports the attempts that a SIGTERM from outside has stopped as drained, so that they are not counted.
        Returns those attempts."""
        terminated = list(filter(_was_terminated, self._reports.values()))
        for report in terminated:
            self._reports[report.key] = report._replace(reason="drained", error="it received SIGTERM")
        return [self._allocations.jobs[report.key] for report in terminated]

    def _save_files(self, report: AttemptReport) -> None:
        """Defers the result until the attempt's files are stored."""
        del self._reports[report.key]
        job = self._allocations.jobs[report.key]
        job.enter(Phase.STORING)
        self._finisher.store(job, report, partial(self._on_files_saved, report))

    def _on_files_saved(self, report: AttemptReport) -> None:
        if report.key in self._awaiting_logs:
            self._awaiting_logs[report.key] = report
        else:
            self.add(report)

    def _save_logs(self, logs: JobLogs, noted: Noted, looked_at: list[Key]) -> None:
        self._logs_seen.update((item.id, item.attempt) for item in noted.empty)
        self._logs_seen.update(source.key for source in noted.awaited)
        self._awaiting_logs.update((source.key, None) for source in noted.awaited)
        logs.take(noted, self._on_logs_saved)
        for key in self._awaiting_logs.keys() & self._reports.keys() & set(looked_at):
            self._awaiting_logs[key] = self._reports.pop(key)
            self._allocations.jobs[key].enter(Phase.STORING)

    def _on_logs_saved(self, key: Key) -> None:
        if (report := self._awaiting_logs.pop(key)) is not None:
            self.add(report)

    def _read(self, batch: ExitBatch) -> tuple[ExitBatch, tuple[AttemptDone, ...]]:
        """Returns what the steps have found, and the results of the attempts that wait for nothing. Blocks."""
        batch = self._finisher.read(batch)
        awaited_logs = (source.key for source in batch.logs.awaited)
        waiting = {*batch.unstored, *awaited_logs, *batch.unread, *list(self._awaiting_logs)}
        ready = [(report, job) for job, report in batch.ended if job.key not in waiting]
        return batch, collect_results(self._allocations, ready, batch.metrics)

    async def start_saving(self) -> None:
        """Starts to store the files of finished attempts, even while `deliver` waits for a slow leader."""
        if self._sending:
            async with self._looking:
                await self._ready_results(without=self._sending)

    async def deliver(self, runner: RunnerClient) -> None:
        """Reports a batch to the leader, then acknowledges it to the runner. On any error it stays in the outbox.
        If all results wait for their cohorts, this only waits for a change."""
        now = time.monotonic()
        held = self.cohorts.held(now, time.time() * 1000)
        if held.keys and self._reports.keys() <= held.keys:
            self.added.clear()
            await wait_for_event(self.added, held.until - now)
            return
        async with self._looking:
            items = await self._ready_results(without=held.keys)
            self._sending = {(item.id, item.attempt) for item in items}
        try:
            if items:
                await self._send(items, runner)
        finally:
            self._sending = set()

    async def _ready_results(self, *, without: Container[Key]) -> tuple[AttemptDone, ...]:
        """The results of a batch that wait for nothing. Starts to store the files and logs of the others."""
        keys = list(islice((key for key in self._reports if key not in without), REPORT_BATCH))
        if not keys:
            return ()
        ended = [(self._allocations.jobs[key], self._reports[key]) for key in keys]
        batch, items = await asyncio.to_thread(self._read, ExitBatch(ended, self._logs_seen))
        for report in batch.unstored.values():
            self._save_files(report)
        if self._logs is not None:
            self._save_logs(self._logs, batch.logs, keys)
        for key in filter(self._reports.__contains__, batch.unread):
            self._reports[key] = self._reports.pop(key)  # behind the others
        return items

    async def _send(self, items: tuple[AttemptDone, ...], runner: RunnerClient) -> None:
        keys = [(item.id, item.attempt) for item in items]
        await folder_takeover.release(self._allocations.jobs[key] for key in keys if key[1] > 1)
        await self._finisher.announce(items, self._reports)
        self._before_send()
        answers = await self._dispatcher.finish(items)
        refused = sum(answer is not None for answer in answers)
        self._stats["jobs_reported"] += len(keys) - refused
        self._stats["reports_refused"] += refused  # stale attempts: the job was reassigned or cancelled
        await runner.ack(keys)
        self.ended.update(["completed" if item.ok else item.cause for item in items])
        for key in keys:
            self._finisher.forget(self._allocations.jobs[key])
            self._logs_seen.discard(key)
            self.cohorts.remove(key)
            del self._reports[key]
            del self._allocations.jobs[key]
        self.delivered.set()


def _was_terminated(report: AttemptReport) -> bool:
    """Whether the job or the runner got a SIGTERM that this node did not send. A shell reports it as an exit code.
    In a login session, systemd adds SIGHUP."""
    by_signal = (report.signal or (report.exit_code or 0) - 128) in (signal.SIGTERM, signal.SIGHUP)
    return report.reason == "runner_stopped" or (report.reason == "exit" and by_signal)
