"""The pure checks that a node's alerts and the doctor have in common."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from coordination.findings import pending
from coordination.findings.finding import Finding, Level


class PendingJobs(NamedTuple):
    """Jobs that are pending for the same reason."""

    first: str  # the id of the oldest
    jobs: int
    reason: Finding
    since: float = 0.0  # when `first` was submitted, in unix seconds


def fits_nowhere(groups: Sequence[PendingJobs], *, most_details: int | None = None) -> Finding | None:
    """Counts the jobs that can never start on the present nodes, and explains the first of them."""
    never = [group for group in groups if group.reason.code in pending.NEVER_STARTS]
    if not never:
        return None
    job, reason, jobs = never[0].first, never[0].reason, sum(group.jobs for group in never)
    subject = f"job {job} fits" if jobs == 1 else f"{jobs} jobs (such as {job}) fit"
    says = f"{subject} on no node: {'; '.join(reason.details[:most_details]) or reason.says}"
    if pending.UPGRADE in reason.lacks:
        fix = "finish the upgrade: p2pctl fleet upgrade"
    elif pending.CONFINEMENT in reason.lacks:
        fix = "see which nodes can confine: p2pctl cluster confinement"
    elif pending.SECRETS in reason.lacks:
        fix = f"add a trusted node, or let the owner of its secrets release them: p2pctl why {job}"
    else:
        fix = f"add a suitable node, or cancel it and request less: p2pctl cancel {job}"
    return Finding(pending.FITS_NOWHERE, Level.PROBLEM, says, fix)


def odd_ones(installed: Mapping[str, str]) -> dict[str, str]:
    """The nodes that do not have the most common version or code, each with its own. A tie goes to the greater one."""
    counts = Counter(installed.values())
    usual = max(counts, key=lambda value: (counts[value], value), default="")
    return {node: value for node, value in sorted(installed.items()) if value != usual}
