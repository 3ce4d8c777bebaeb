"""Makes the worker's attempts agree with the runner's, after a restart of the node or a lost connection."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from p2p.job_folder import image_layout
from p2p.runner.client import AttemptReport
from p2p.snapshots.listing import project_manifest
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.credentials.job_secrets import JobSecrets
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.leader_errors import LeaderRetries
from p2p.worker.to_leader.heartbeats import forget_start

NO_RECORD = "the runner has lost its record of the attempt"


class Adoption:
    def __init__(
        self,
        dispatcher: DispatcherClient,
        allocations: Allocations,
        retries: LeaderRetries,
        secrets: JobSecrets,
        on_report: Callable[[list[AttemptReport]], None],
    ) -> None:
        self._dispatcher, self._allocations, self._retries = dispatcher, allocations, retries
        self._secrets, self._on_report = secrets, on_report
        self._early: dict[Key, AttemptReport] | None = None  # None except between `expect` and the end of `adopt`
        self.has_run = False  # whether the attempts from before this start of the node are known

    def expect(self) -> None:
        """Call before connecting to the runner."""
        self._early = {}

    def keep_early(self, reports: list[AttemptReport]) -> None:
        """The runner reports an exit only once, so reports that arrive before their attempt is adopted are kept."""
        if self._early is not None:
            self._early.update((report.key, report) for report in reports if report.key not in self._allocations.jobs)

    async def adopt(self, reports: list[AttemptReport]) -> None:
        """Registers the attempts that the runner has listed on connecting, and passes their reports on."""
        known = {report.key for report in reports}
        for job in self._allocations.jobs.values():
            self._forget_requests(job, is_known=job.key in known)
        unknown = [report.key for report in reports if report.key not in self._allocations.jobs]
        described = await self._describe(unknown)
        # Other loops read from a job as soon as it is adopted, so its mask must be ready by then.
        masks = {key: await self._secrets.recall(key, described.get(key)) for key in unknown}
        for report in reports:
            job = self._allocations.adopt(report.job, report.attempt, described.get(report.key))
            if job.phase is Phase.CLAIMED:
                job.enter(Phase.SENT)
            job.mask = masks.get(report.key, job.mask)
            forget_start(job)
        self.has_run = True
        early, self._early = self._early or {}, None
        self._on_report(reports)
        self._on_report(list(early.values()))

    def _forget_requests(self, job: LocalJob, *, is_known: bool) -> None:
        """A request over a lost connection may not have arrived. `is_known`: the runner has the attempt."""
        if job.phase in (Phase.RECALLED, Phase.STOPPING):
            job.enter(Phase.RUNNING if job.is_running else Phase.SENT)
        if not is_known and job.phase is Phase.SENT:
            job.enter(Phase.READY)
        elif not is_known and job.is_running:  # an attempt never starts twice
            lost = AttemptReport(*job.key, "exited", started_ms=job.started_ms, reason="runner_lost", error=NO_RECORD)
            self._on_report([lost])

    async def _describe(self, keys: list[Key]) -> dict[Key, ClaimedSpec]:
        """The queue's records of attempts that were claimed before this start."""
        if not keys:
            return {}
        records = await self._retries.until_answered(lambda: self._dispatcher.describe(keys))
        specs = {key: ClaimedSpec(record) for key, record in records.items()}
        for key, spec in specs.items():  # the other members of a gang may be confined
            spec.confined = spec.confined and self._allocations.node not in records[key].get("unconfined_on", ())
        for key in (key for key, spec in specs.items() if spec.image):
            await asyncio.to_thread(image_layout.recall, specs[key], self._allocations.directory_of(*key))
        for key in (key for key, spec in specs.items() if spec.project):
            await asyncio.to_thread(project_manifest.settle, specs[key], self._allocations.directory_of(*key))
        return specs
