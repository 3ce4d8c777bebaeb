"""Warnings about running jobs whose recent work is in no snapshot or checkpoint, and about hangs, metrics and GPUs.

A worker reports the problem as ``checkpoint_error`` in the job's progress, so only the leases have it, and the warning
disappears when the problem is solved.
"""

from __future__ import annotations

import json

from coordination.job_warnings import (
    MAY_HANG,
    MORE_MEMBERS,
    MOST_NAMED,
    WORK_AT_RISK,
    WRITES_OUTSIDE,
    JobWarning,
    about,
)
from coordination.leader.monitoring import work_at_risk
from coordination.leader.term.leases import Lease, LeaseTable

FAILING = "snapshots_failing"  # a flag beside the error: a snapshot cannot be stored, or gets no second copy
OUTSIDE = "writes_outside"  # likewise: the job writes files outside its project, which will not come back


def of_job(leases: LeaseTable, job: str) -> list[JobWarning]:
    """The warnings of a job's current attempt. Those of a gang name the node of the member."""
    if (first := leases.by_job.get(job)) is None:
        return []
    of_members = [
        about(f"on {lease.worker}", warning, node=lease.worker) if lease.gang else warning
        for lease in leases.members(job)
        for warning in (_snapshot_warning(lease), lease.warning, *work_at_risk.warnings(lease.save_report))
        if warning
    ]
    hangs = [JobWarning(code=MAY_HANG.code, fields={}, message=first.hang_warning)] if first.hang_warning else []
    return [*hangs, *of_members[:MOST_NAMED], *first.metric_warnings]


def of_array(leases: LeaseTable, array: str) -> list[JobWarning]:
    """The warnings of an array's first running members, and their number if there are more."""
    prefix = f"{array}."
    warned = {job: found[0] for job in leases.by_job if job.startswith(prefix) and (found := of_job(leases, job))}
    first = sorted(warned, key=lambda job: int(job.removeprefix(prefix)))[:MOST_NAMED]
    warnings = [about(job, warned[job], job=job) for job in first]
    if len(warned) > len(first):
        warnings.append(MORE_MEMBERS(f"{len(warned):,} active runs have warnings", count=len(warned)))
    return warnings


def unprotected(leases: LeaseTable) -> dict[str, str]:
    """The running jobs whose newest files cannot be stored or copied, each with its node and the cause. A job that is
    only in the middle of a long save is not among them."""
    return {
        job: f"on {lease.worker}, {error}"
        for job in leases.by_job
        for lease in leases.members(job)
        if (error := _checkpoint_error(lease))
        if json.loads(lease.progress or "").get(FAILING)
    }


def _snapshot_warning(lease: Lease) -> JobWarning | None:
    if not (error := _checkpoint_error(lease)):
        return None
    return WRITES_OUTSIDE(error) if json.loads(lease.progress or "").get(OUTSIDE) else WORK_AT_RISK(error)


def _checkpoint_error(lease: Lease) -> str:
    if lease.progress is None or b'"checkpoint_error"' not in lease.progress:
        return ""
    progress = json.loads(lease.progress)
    error = progress.get("checkpoint_error") if isinstance(progress, dict) else None
    return error if isinstance(error, str) else ""
