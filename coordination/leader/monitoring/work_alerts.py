"""Alerts about single jobs: those that fit on no node, that placement overlooked, or that are stalled or hung. Pure.

`coordination.health` only checks totals, so it would miss one forgotten job that holds all GPUs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any

from coordination.alert_catalogue import (
    FITS_NOWHERE,
    HUNG_JOBS,
    NO_WORKER,
    NODE_LACKS,
    SILENT_JOBS,
    SLOW_PLACEMENT,
    AlertName,
)
from coordination.leader.leases import Lease, Verdict
from coordination.leader.monitoring.stalls import GPUS_IDLE
from coordination.scheduling.pending_reasons import ALL_MARKED, NEVER_FITS
from coordination.scheduling.quotas import OVER_QUOTA
from coordination.scheduling.reasons import UPGRADE
from coordination.scheduling.safety_net import OVERDUE_MS, SlowPlacements
from coordination.wording import count

MOST_NAME = 60
_MORE_REASONS = re.compile(r" \(fails on |; (?:needs|asks|must|avoids) |; \d+ nodes? (?:is|are) cordoned")


def work_alerts(
    pending: Sequence[Mapping[str, Any]],
    stalled: Sequence[Verdict],
    *,
    workers: int,
    name: str = "",
    lacking: Mapping[str, str] = MappingProxyType({}),
    slow: SlowPlacements | None = None,
    hung: Sequence[Lease] = (),
) -> dict[AlertName, str]:
    """Returns alert name -> message. `pending` comes from `Operations.pending_reasons`. `stalled` starts with the
    longest stalled job, whose name is `name`. `workers` counts the nodes that request work. `lacking` maps nodes to
    what jobs miss there, and `slow` has the recent placements of the slow path."""
    found = {}
    never = [row for row in pending if NEVER_FITS in row["why"]]
    if pending and (not workers or ALL_MARKED in pending[0]["why"]):
        jobs = _jobs_wait(sum(row["jobs"] for row in pending))
        found[NO_WORKER.name] = f"{jobs} and no node accepts work: {pending[0]['why']}. List the nodes: p2pctl nodes"
    elif never:
        job, many = never[0]["next"], sum(row["jobs"] for row in never)
        reason = _nearest(never[0]["why"])
        fix = f"Add a suitable node, or cancel it and request less: p2pctl cancel {job}"
        if UPGRADE in reason:
            fix = "Finish the upgrade: p2pctl fleet upgrade"
        found[FITS_NOWHERE.name] = f"{count(many, 'job')} fit{'s' * (many == 1)} on no node: {job} {reason}. {fix}"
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
        could_start = [row for row in pending if NEVER_FITS not in row["why"] and not row["why"].startswith(OVER_QUOTA)]
        wait = sum(row["jobs"] for row in could_start if "GPU" in row["why"])
        others = f", while {_jobs_wait(wait)} for GPUs" if wait and reason.startswith(GPUS_IDLE) else ""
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


def _nearest(why: str) -> str:
    """The first reason why a job fits on no node: ``needs 8 GPUs; the most on one node is 4``."""
    return _MORE_REASONS.split(why.partition(f"{NEVER_FITS}: ")[2], maxsplit=1)[0]


def _jobs_wait(n: int) -> str:
    return f"{n} jobs wait" if n != 1 else "1 job waits"
