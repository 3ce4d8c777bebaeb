"""Decides whether an attempt failed because of its GPU, and whether what it has saved can be trusted.

A program usually crashes before the next periodic reading shows the fault. The GPUs are therefore read again when an
attempt fails, before they are offered to another job, and before a save replaces the previous one.
`p2p.loops.gpu_watch` kills the attempts that do not crash.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Collection

from coordination.causes import GPU_FAILED, STOPPED_EARLY
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.gpu.devices import Fault, NodeGpuReading
from p2p.worker.gpu.sampler import GpuSampler

EARLY_MS = 300_000  # a program that has run for longer had opened the driver already
SAVE_READING_SECONDS = 1.0  # the least interval between the readings of `note_save`
CRASHES = ("exit", "spawn_failed")  # the reasons that a GPU's fault explains. Other attempts were stopped on purpose


class GpuFaults:
    """Used only on the event loop. Without a `sampler` it finds no faults."""

    def __init__(self, sampler: GpuSampler | None) -> None:
        self.sampler = sampler
        self._held: dict[Key, tuple[LocalJob, AttemptReport]] = {}
        self._added = asyncio.Event()

    def poke(self) -> None:
        """Triggers a reading."""
        if self.sampler is not None:
            self.sampler.poke()

    def note_save(self, at: float) -> None:
        """Has the GPUs read soon after a save. If one fails later, that reading shows that the save is good."""
        if self.sampler is not None and self.sampler.read_at < min(at, time.monotonic() - SAVE_READING_SECONDS):
            self.sampler.poke()

    def forbids_start(self, job: LocalJob) -> str | None:
        """Why a job cannot start on the GPUs that it was given before the leader knew of their fault, or None."""
        if self.sampler is None or not job.gpus:
            return None
        fault = (reading := self.sampler.reading).fault_of(job.gpus)
        return fault.message if fault is not None and fault.is_fatal else reading.why_unusable(job.gpus)

    async def trusted(self, jobs: Collection[LocalJob]) -> set[Key]:
        """The attempts whose GPUs worked while they wrote the files that were read before this call."""
        at_risk = [job for job in jobs if job.gpus and not job.spec.interactive]
        reading = await self.sampler.read_again() if at_risk and self.sampler is not None else NodeGpuReading()
        return {job.key for job in jobs} - {job.key for job in at_risk if reading.fault_of(job.gpus)}

    async def read_for_gangs(self, jobs: Collection[LocalJob]) -> None:
        """Reads the GPUs if a member of a gang runs on one. Its peers may crash before it does."""
        if self.sampler is not None and any(job.gpus and job.nodes > 1 and not job.ended for job in jobs):
            await self.sampler.read_again()

    def holds(self, job: LocalJob, report: AttemptReport) -> bool:
        """Whether an exit must wait until `run` has read the GPUs."""
        if self.sampler is None or job.gpu_use.is_examined or _has_succeeded(job, report):
            return False
        self._held[job.key] = job, report
        self._added.set()
        return True

    async def run(self, release: Callable[[list[AttemptReport]], None]) -> None:
        """Examines the exits that are held, and passes them to `release`."""
        while True:
            while self._held and self.sampler is not None:
                held = list(self._held.values())
                reading = await self.sampler.read_again(probe=any(_crashed_early(report) for _, report in held))
                for job, report in held:
                    job.gpu_use.fault = job.gpu_use.fault or _fault_of(job, report, reading)
                    job.gpu_use.is_examined = True
                    del self._held[job.key]
                release([report for _, report in held])
            self._added.clear()
            await self._added.wait()


def note_fault(job: LocalJob, fault: Fault) -> None:
    """Records a fault that a periodic reading has shown, unless the attempt has one already."""
    job.gpu_use.fault = job.gpu_use.fault or fault


def skip_examination(job: LocalJob) -> None:
    """Lets an attempt that has never used its GPUs end now, and not after they have been read."""
    job.gpu_use.is_examined = True


def note_exit(job: LocalJob, report: AttemptReport) -> None:
    job.gpu_use.ended_ms = report.ended_ms or time.time_ns() // 1_000_000


def with_cause(job: LocalJob, report: AttemptReport) -> AttemptReport:
    """The report of an attempt, with the fault of its GPU as the reason if that explains it."""
    fault = job.gpu_use.fault
    if fault is None or _has_succeeded(job, report):
        return report
    if report.reason in CRASHES:
        return report._replace(reason=GPU_FAILED, error=": ".join(filter(None, [fault.message, report.error])))
    return report._replace(error=fault.message) if report.reason == GPU_FAILED else report


def trusted_until(job: LocalJob, report: AttemptReport) -> float:
    """The time (monotonic) after which a finished attempt may have saved garbage. The files of an interactive job are
    a person's work, and are always kept."""
    if job.spec.interactive or _has_succeeded(job, report):
        return math.inf
    if job.gpu_use.fault is not None:
        return job.gpu_use.fault.healthy_at
    return -math.inf if report.reason == GPU_FAILED else math.inf  # it was killed before this node's restart


def _fault_of(job: LocalJob, report: AttemptReport, reading: NodeGpuReading) -> Fault | None:
    fault = reading.fault_of(job.gpus)
    if fault is None and _crashed_early(report) and (why := reading.why_unusable(job.gpus)):
        return Fault(job.gpus, why, healthy_at=math.inf, is_fatal=False)
    return fault


def _has_succeeded(job: LocalJob, report: AttemptReport) -> bool:
    """A service is never meant to exit."""
    has_exited_well = report.reason == "exit" and report.exit_code == 0 and not job.spec.service
    return has_exited_well or report.reason == STOPPED_EARLY


def _crashed_early(report: AttemptReport) -> bool:
    ran_ms = report.ended_ms - report.started_ms if report.started_ms and report.ended_ms else 0
    return report.reason in CRASHES and ran_ms < EARLY_MS
