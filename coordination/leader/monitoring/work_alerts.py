"""Alerts about single jobs: those that fit on no node, that placement overlooked, or that are stalled or hung. Pure.

`coordination.health` only checks totals, so it would miss one forgotten job that holds all GPUs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType

from coordination.alert_catalogue import (
    FITS_NOWHERE,
    HUNG_JOBS,
    NO_WORKER,
    NODE_LACKS,
    SILENT_JOBS,
    SLOW_PLACEMENT,
    alert_finding,
)
from coordination.findings import checks, pending
from coordination.findings.checks import PendingJobs
from coordination.findings.finding import Finding
from coordination.leader.term.leases import Lease, LeaseVerdict
from coordination.scheduling.safety_net import OVERDUE_MS, SlowPlacements
from coordination.wording import count

MOST_NAME = 60
_HELD_BACK = {*pending.NEVER_STARTS, pending.OVER_QUOTA}  # free GPUs would not start such a job


def work_alerts(
    waiting: Sequence[PendingJobs],
    stalled: Sequence[LeaseVerdict],
    *,
    workers: int,
    name: str = "",
    lacking: Mapping[str, str] = MappingProxyType({}),
    slow: SlowPlacements | None = None,
    hung: Sequence[Lease] = (),
) -> list[Finding]:
    """`waiting` comes from `Operations.pending_jobs`. `stalled` starts with the longest stalled job, whose name is
    `name`. `workers` counts the nodes that request work. `lacking` maps nodes to what jobs miss there, and `slow` has
    the recent placements of the slow path."""
    found = []
    if waiting and (not workers or waiting[0].reason.code == pending.WORKERS_MARKED):
        jobs, why = _jobs_wait(sum(group.jobs for group in waiting)), waiting[0].reason.says
        says = f"{jobs} and no node accepts work: {why}"
        found.append(alert_finding(NO_WORKER.name, says, "list the nodes: p2pctl nodes"))
    elif never := checks.fits_nowhere(waiting, most_details=1):
        found.append(alert_finding(FITS_NOWHERE.name, never.says, never.fix))
    if slow is not None:
        says = (
            f"the scheduler overlooked {count(slow.jobs, 'job')} for {OVERDUE_MS // 1000} s although a node had the "
            f"capacity. A fallback has started {'it' if slow.jobs == 1 else 'them, most recently'} on {slow.node}. "
            "This is a bug that delays jobs"
        )
        fix = f"report it with the output of: p2pctl job {slow.job} --json"
        found.append(alert_finding(SLOW_PLACEMENT.name, says, fix))
    if stalled:
        lease, reason = stalled[0].lease, stalled[0].reason
        more = f", and {len(stalled) - 1} more (p2pctl jobs stuck)" if len(stalled) > 1 else ""
        named = f"job {lease.job}{f' ({name[:MOST_NAME]})' if name else ''} on {lease.worker}"
        could_start = [group for group in waiting if group.reason.code not in _HELD_BACK]
        wait = sum(group.jobs for group in could_start if pending.GPUS in group.reason.lacks)
        others = f", while {_jobs_wait(wait)} for GPUs" if wait and stalled[0].has_idle_gpus else ""
        fix = f"look with p2pctl why {lease.job}; to stop it: p2pctl cancel {lease.job}"
        found.append(alert_finding(SILENT_JOBS.name, f"{named} is inactive: {reason}{others}{more}", fix))
    if hung:
        job, more = hung[0].job, f" ({len(hung) - 1} more may be hung)" if len(hung) > 1 else ""
        says = f"job {job}{more}: {hung[0].hang_warning}"
        found.append(alert_finding(HUNG_JOBS.name, says, f"look with p2pctl why {job}"))
    for node, what in lacking.items():
        fix = f"install it there, or give that node no more work: p2pctl nodes cordon {node}"
        found.append(alert_finding(NODE_LACKS.about(node), f"jobs fail on {node} and run elsewhere: {what}", fix))
    return found


def _jobs_wait(n: int) -> str:
    return f"{n} jobs wait" if n != 1 else "1 job waits"
