"""Takes claimed jobs to the runner, after the steps in `preparing` if they need any.

This is a measured hot path. A job that needs no preparation is sent without any suspension, and jobs that become ready
in the same iteration of the event loop share one request.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterator

from config.settings import WorkerSettings
from coordination.causes import GPU_FAILED
from p2p.job_folder import folder_paths
from p2p.runner.client import RunnerClient, RunnerUnavailable
from p2p.runner.protocol import RunnerError, StartSpec
from p2p.system import temporary
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.gpu_faults import GpuFaults
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import UNSENT, Phase
from p2p.worker.attempt.records import Preparation
from p2p.worker.gangs.gang_ports import GangPorts
from p2p.worker.hooks import CannotStart
from p2p.worker.launch import gang_interface, gpu_names
from p2p.worker.launch.start_specs import StartSpecs, has_input_files, write_input_files
from p2p.worker.lifecycle.preparing import Preparer, record
from p2p.worker.lifecycle.stopping import STOPPED_UNSTARTED, AttemptStopper
from p2p.worker.to_leader.confinement_watch import ConfinementWatch

log = logging.getLogger(__name__)


class AttemptStarter:
    """`on_waiting` is called when a job must be prepared first, so that `why` can show what it waits for."""

    def __init__(
        self,
        allocations: Allocations,
        runner: RunnerClient,
        start_specs: StartSpecs,
        settings: WorkerSettings,
        preparer: Preparer,
        stopper: AttemptStopper,
        *,
        ports: GangPorts,
        gpu_faults: GpuFaults,
        confinement: ConfinementWatch | None,
        on_waiting: Callable[[], None],
        on_error: Callable[[Exception], None],
    ) -> None:
        self._allocations, self._runner, self._start_specs, self._settings = allocations, runner, start_specs, settings
        self._preparer, self._stopper = preparer, stopper
        self._ports, self._gpu_faults, self._confinement = ports, gpu_faults, confinement
        self._on_waiting, self._on_error = on_waiting, on_error
        self._prepared: list[LocalJob] = []  # in this iteration of the event loop

    async def start_uninterrupted(self, jobs: list[LocalJob]) -> None:
        """Delays cancellation until claimed jobs have reached the runner, or they would wait for their lease to lapse.
        Jobs without input files are sent before the first suspension."""
        if not any(map(has_input_files, jobs)):
            await self.start(jobs)
            return
        work = asyncio.ensure_future(self.start(jobs))
        try:
            await asyncio.shield(work)
        except asyncio.CancelledError:
            await asyncio.wait([work])
            raise

    async def start(self, jobs: list[LocalJob]) -> None:
        """Starts those of the jobs that have not been sent to the runner, or first their preparation."""
        jobs = [job for job in jobs if job.phase in UNSENT]
        if (stop_at := self._stopper.deadlines.stop_at) is not None and time.monotonic() >= stop_at:
            for job in jobs:  # a busy leader placed them before it recorded the notice
                self._stopper.blame_leaving(job)
                self._stopper.end_unstarted(job, "drained", STOPPED_UNSTARTED)
            return
        if any(job.spec.confined for job in jobs):
            jobs = self._without_unconfinable(jobs)
        for job in jobs:
            if job.needs_preparation:
                self._preparer.begin(job, self.on_prepared)
                self._on_waiting()
        if jobs := self._without_failed_gpus([job for job in jobs if not job.needs_preparation]):
            await self._launch(jobs)

    async def on_prepared(self, job: LocalJob, problem: CannotStart | None) -> None:
        """Starts a job whose files are ready, or fails the attempt with `problem`."""
        if job.ended:
            return
        if problem is not None:
            self._stopper.end_unstarted(job, problem.cause, str(problem))
            return
        job.enter(Phase.READY)
        jobs = [job]
        if _starts_without_waiting(job):  # such jobs share a request to the runner
            self._prepared.append(job)
            await asyncio.sleep(0)
            jobs, self._prepared = self._prepared, []
        try:
            await self.start(jobs)
        except RunnerError as error:
            self._on_error(RunnerUnavailable(str(error)))  # the jobs are started after the reconnect

    def _without_unconfinable(self, jobs: list[LocalJob]) -> list[LocalJob]:
        """Fails the confined jobs if the node has lost that ability since it advertised it."""
        obstacle = "it is not set up for that" if self._confinement is None else self._confinement.obstacle
        for job in (job for job in jobs if obstacle and job.spec.confined):
            self._stopper.end_unstarted(job, "spawn_failed", f"its node cannot confine it: {obstacle}")
        return [job for job in jobs if not (obstacle and job.spec.confined)]

    def _without_failed_gpus(self, jobs: list[LocalJob]) -> list[LocalJob]:
        """Fails the jobs that were given a GPU before the leader knew of its fault."""
        forbidden = {job.key: why for job in jobs if job.gpus and (why := self._gpu_faults.forbids_start(job))}
        for key, why in forbidden.items():
            self._stopper.end_unstarted(self._allocations.jobs[key], GPU_FAILED, why)
        return [job for job in jobs if job.key not in forbidden] if forbidden else jobs

    async def _launch(self, jobs: list[LocalJob]) -> None:
        for job in jobs:
            if job.spec.gang is not None:
                variables = await asyncio.to_thread(gang_interface.variables, job.spec.gang)
                record(job, Preparation(gang_interface=variables))
        for port in self._allocations.gang_ports():
            self._ports.give(port)
        with_input = list(filter(has_input_files, jobs))
        if with_input:
            await asyncio.to_thread(write_input_files, with_input)
        if temporary.is_named():
            await asyncio.to_thread(temporary.repair)
        jobs = [job for job in jobs if job.phase in UNSENT]  # some may have been stopped or sent meanwhile
        await self._runner.start(self._specs_to_send(jobs))
        if confined := [job.folder for job in jobs if job.spec.confined and job.spec.folder]:
            await asyncio.to_thread(folder_paths.mark_confined, confined)

    def _specs_to_send(self, jobs: list[LocalJob]) -> Iterator[StartSpec]:
        """The runner starts the first jobs while the specs of the others are built."""
        for job in jobs:
            try:
                if job.gpus:
                    record(job, Preparation(warnings=gpu_names.warnings(job.spec, self._allocations.read_gpus())))
                spec = self._start_specs.of(job, self._settings)
            except Exception as error:  # the other jobs must still start
                log.exception("job %s cannot be started", job.id)
                why = f"because of an internal error: {type(error).__name__}: {error}"
                self._stopper.stop_unsent(job, "spawn_failed", f"it could not be started, {why}")
            else:
                job.enter(Phase.SENT)
                yield spec


def _starts_without_waiting(job: LocalJob) -> bool:
    """Whether `_launch` needs no thread for this job, so that it cannot hold up others."""
    return job.spec.gang is None and not job.spec.confined and not has_input_files(job)
