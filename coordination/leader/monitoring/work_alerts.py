"""Alerts about single jobs: those that fit on no node, that placement overlooked, or that are stalled or hung. Pure.

`coordination.health` only checks totals, so it would miss one forgotten job that holds all GPUs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType

from coordination.alert_catalogue import (
    HUNG_JOBS,
    NO_WORKER,
    NODE_LACKS,
    SILENT_JOBS,
    SLOW_PLACEMENT,
    AlertName,
)
from coordination.findings import checks, pending
from coordination.findings.checks import PendingJobs
from coordination.leader.leases import Lease, LeaseVerdict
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
) -> dict[AlertName, str]:
    """Returns alert name -> message. `waiting` comes from `Operations.pending_jobs`. `stalled` starts with the
    longest stalled job, whose name is `name`. `workers` counts the nodes that request work. `lacking` maps nodes to
    what jobs miss there, and `slow` has the recent placements of the slow path."""
    found = {}
    if waiting and (not workers or waiting[0].reason.code == pending.WORKERS_MARKED):
        jobs, why = _jobs_wait(sum(group.jobs for group in waiting)), waiting[0].reason.says
        found[NO_WORKER.name] = f"{jobs} and no node accepts work: {why}. List the nodes: p2pctl nodes"
    elif never := checks.fits_nowhere(waiting, most_details=1):
        found[AlertName(never.code)] = never.as_alert()
    if slow is not None:
        found[SLOW_PLACEMENT.name] = (
            f"the scheduler overlooked {count(slow.jobs, 'job')} for {OVERDUE_MS // 1000} s although a node had the "
            f"capacity. A fallback has started {'it' if slow.jobs == 1 else 'them, most recently'} on {slow.node}. "
            f"This is a bug that delays jobs. Report it with the output of: p2pctl job {slow.job} --json"
        )
    if stalled:
        lease, reason = stalled[0].lease, stalled[0].reason
        more = f", and {len(stalled) - 1} more (p2pctl jobs stuck)" if len(stalled) > 1 else ""
        named = f"job {lease.job}{f' ({name[:MOST_NAME]})' if name else ''} on {lease.worker}"
        could_start = [group for group in waiting if group.reason.code not in _HELD_BACK]
        wait = sum(group.jobs for group in could_start if pending.GPUS in group.reason.lacks)
        others = f", while {_jobs_wait(wait)} for GPUs" if wait and stalled[0].has_idle_gpus else ""
        found[SILENT_JOBS.name] = (
            f"{named} is inactive: {reason}{others}{more}. Look with p2pctl why {lease.job}; "
            f"to stop it: p2pctl cancel {lease.job}"
        )
    if hung:
        job, more = hung[0].job, f" ({len(hung) - 1} more may be hung)" if len(hung) > 1 else ""
        found[HUNG_JOBS.name] = f"job {job}{more}: {hung[0].hang_warning}. Look with p2pctl why {job}"
    for node, what in lacking.items():
        found[NODE_LACKS.about(node)] = (
            f"jobs fail on {node} and run elsewhere: {what}. Install it there, or give that node no more work: "
            f"p2pctl nodes cordon {node}"
        )
    return found


def _jobs_wait(n: int) -> str:
    return f"{n} jobs wait" if n != 1 else "1 job waits"
