"""What a heartbeat reports of each running attempt: its CPU and GPU use, its output and its progress."""

from __future__ import annotations

import json
import time

from coordination.leader.monitoring.snapshot_warnings import FAILING, OUTSIDE
from coordination.leader.term.leases import ActivityReport
from coordination.reads.progress import PREPARING
from p2p.job_folder.small_files import MAX_PROGRESS_BYTES, read_json
from p2p.runner.client import ActivitySample
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.attempt.records import Heartbeat
from p2p.worker.gpu.accounting import CpuWork, ownership, utilization
from p2p.worker.gpu.devices import IDLE_BELOW
from p2p.worker.reports import progress_log


def activity_of(
    job: LocalJob, sample: ActivitySample | None, progress: bytes | None, gpu_use: float | None
) -> ActivityReport:
    """`gpu_use` is in percent. If it is None (unknown), a job with GPUs counts as busy."""
    busy = bool(job.gpus) and (gpu_use is None or gpu_use >= IDLE_BELOW)
    if sample is None:
        return ActivityReport(job.id, job.attempt, busy=busy or job.moves_files, progress=_preparation(job))
    cpu_seconds = sample.cpu_seconds
    if job.gpus:
        if job.heartbeat.cpu_work is None:
            job.heartbeat.cpu_work = CpuWork(len(job.gpus))
        cpu_seconds = round(job.heartbeat.cpu_work.add(cpu_seconds, time.monotonic()), 2)
    return ActivityReport(
        job.id,
        job.attempt,
        busy=busy,
        cpu_seconds=cpu_seconds,
        output_bytes=sample.stdout_bytes + sample.stderr_bytes,
        progress_mtime_ms=sample.progress_mtime_ms,
        progress=progress or _preparation(job),
    )


def _preparation(job: LocalJob) -> bytes | None:
    """What a job waits for before it starts, as its progress. The report of its start withdraws that."""
    beat = job.heartbeat
    if job.phase is Phase.PREPARING and job.doing:
        beat.shows_preparation = True
        return json.dumps({PREPARING: job.doing}).encode()
    is_outdated = beat.shows_preparation and job.phase is not Phase.PREPARING
    return b"null" if is_outdated and not beat.start_reported and not beat.progress_mtime_ms else None


def gpu_use_of(allocations: Allocations) -> dict[Key, float]:
    """Each attempt's GPU utilization in percent, if it can be measured."""
    reading = allocations.read_gpus()
    if reading is None:
        return {}
    grants = allocations.gpu_grants()
    owner = ownership(grants)
    use_by_job = {grant.key: utilization(grant, reading, owner) for grant in grants}
    return {key: use for key, use in use_by_job.items() if use is not None}


def changed_progress(jobs: list[LocalJob], samples: dict[Key, ActivitySample]) -> dict[Key, bytes]:
    """Returns the progress files that have changed, and logs their numbers for curves.

    An invalid file may be half-written, so its error is reported only if it is unchanged at the next read. Checkpoint
    problems are reported along with the progress, which is sent again when they change.
    """
    changed: dict[Key, bytes] = {}
    for job in jobs:
        sample = samples.get(job.key)
        if sample is None:
            continue
        beat = job.heartbeat
        problems = [beat.checkpoint_problem, beat.snapshot_problem, beat.unprotected_warning, beat.outside_warning]
        warning = "; ".join(filter(None, problems))
        problem_changed = warning != beat.reported_warning
        if sample.progress_mtime_ms <= beat.progress_mtime_ms and not problem_changed:
            continue
        try:
            body = read_json(job.folder / "progress.json", MAX_PROGRESS_BYTES)
        except ValueError as problem:
            if beat.progress_bad_mtime_ms != sample.progress_mtime_ms:
                beat.progress_bad_mtime_ms = sample.progress_mtime_ms
                continue
            body = json.dumps({"error": str(problem)}).encode()
        body = body and job.mask.json(body)
        if body is not None and sample.progress_mtime_ms > beat.progress_mtime_ms:
            progress_log.add(job.folder, sample.progress_mtime_ms, body)
        if body is not None or problem_changed:
            beat.progress_mtime_ms, beat.reported_warning = sample.progress_mtime_ms, warning
            changed[job.key] = _with_problem(body or b"null", warning, beat)
    return changed


def _with_problem(progress: bytes, problem: str, beat: Heartbeat) -> bytes:
    if not problem:
        return progress
    value = json.loads(progress)
    fields = value if isinstance(value, dict) else {} if value is None else {"progress": value}
    if beat.snapshots_fail:
        fields[FAILING] = True
    if beat.outside_warning:
        fields[OUTSIDE] = True
    return json.dumps({**fields, "checkpoint_error": problem}, separators=(",", ":")).encode()
