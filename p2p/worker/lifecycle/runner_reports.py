"""Records the starts and the exits that the runner reports."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from p2p.runner.client import AttemptReport
from p2p.worker.attempt import gpu_faults
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.lifecycle.finishing import Finisher
from p2p.worker.lifecycle.outbox import ResultOutbox
from p2p.worker.to_leader.capacity import CapacityReporter, ExitedAttempts


class RunnerReports:
    """The only writer of `LocalJob.pid` and `LocalJob.started_ms`. It never suspends."""

    def __init__(
        self,
        allocations: Allocations,
        finisher: Finisher,
        outbox: ResultOutbox,
        capacity: CapacityReporter,
        exits: ExitedAttempts,
        stats: Counter[str],
        *,
        on_start: Callable[[], None],
    ) -> None:
        self._allocations, self._finisher, self._outbox = allocations, finisher, outbox
        self._capacity, self._exits, self._stats, self._on_start = capacity, exits, stats, on_start

    def take(self, reports: list[AttemptReport]) -> bool:
        """Returns whether the leader should get the node's free capacity now. Ignores unknown attempts."""
        is_capacity_due = False
        watchers = self._finisher.parts.hooks.overriding("watch")
        for report in reports:
            if (job := self._allocations.jobs.get(report.key)) is None:
                continue
            job.pid = report.pid or job.pid
            if report.started_ms is not None and job.phase in (Phase.SENT, Phase.RECALLED):
                job.enter(Phase.STOPPING if job.is_ending else Phase.RUNNING)
                job.started_ms = report.started_ms
                self._stats["attempts_started"] += 1
                self._on_start()
                for hook in watchers:
                    hook.watch(job)
            if report.state in ("exited", "forgotten") and not self._finisher.holds(job, report):
                is_capacity_due |= self._take_exit(job, report)
        return is_capacity_due

    def _take_exit(self, job: LocalJob, report: AttemptReport) -> bool:
        if job.gpus and not job.ended:
            gpu_faults.note_exit(job, report)
            self._allocations.gave_back.append(job)
        self._outbox.add(gpu_faults.with_cause(job, report))
        is_capacity_due = True
        if self._exits.expect_slow_result(report):
            self._capacity.note_exits(self._exits)
            self._outbox.cohorts.remove(job.key)
        elif job.key in self._outbox.cohorts:  # one report covers the whole cohort
            self._capacity.defer()
            is_capacity_due = False
        if job.gpus and (faults := self._finisher.parts.gpu_faults) is not None:
            faults.poke()
        return is_capacity_due
