"""The leader's use of quotas outside placement: loading them, checking submissions and reporting usage.

`coordination.scheduling.quotas` enforces them.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.errors import InvalidInput
from coordination.jobs.lane import lane_key
from coordination.jobs.validation import join
from coordination.queue.commands import NewJob
from coordination.reads.reader import QueueReader
from coordination.responses import AsOf, says
from coordination.scheduling.fit import WHOLE, need_of
from coordination.scheduling.planner import Planner
from coordination.scheduling.quotas import DEFAULT, KIND, Amounts, HeldResources, Quotas, Records, usage_by_user
from coordination.scheduling.shelves import ALL


class QuotaLimits(TypedDict):
    """The most that a user's jobs may hold at the same time. Null means no limit."""

    gpus: float | None
    cpus: float | None
    jobs: int | None


class QuotaUsage(TypedDict):
    """The resources of a user's claimed and running jobs."""

    gpus: float
    cpus: float
    jobs: int


class UserQuota(TypedDict):
    """The quota and usage of one user."""

    user: str
    limits: QuotaLimits
    own: Annotated[list[str], says("the limits that are set for this user; the others come from the default")]
    usage: QuotaUsage
    jobs_over_quota: Annotated[int, says("number of pending jobs that the quota holds back")]


class QuotaList(TypedDict):
    """All quotas."""

    default: QuotaLimits
    users: Annotated[list[UserQuota], says("the users who have a quota, or running or pending jobs")]
    warning: NotRequired[Annotated[str, says("after a change: that no user has this name")]]
    as_of: NotRequired[AsOf]


def stored(reader: QueueReader) -> tuple[int, Records]:
    """The version of the access records, and the quotas among them."""
    return reader.access.version(), {user: json.loads(body) for user, body in reader.access.of_kind(KIND).items()}


def check_jobs(quotas: Quotas, jobs: Sequence[NewJob], *, batch: bool) -> None:
    """Raises InvalidInput for the first job that its user's quota would never let start."""
    checked: set[str] = set()
    for n, job in enumerate(jobs if quotas else ()):
        if job.requires not in checked:
            checked.add(job.requires)
            if never := quotas.never_allows(lane_key(job.requires).user, need_of(job.requires)):
                resource, message = never
                field = ("user",) if resource == "jobs" else ("requires", resource)
                raise InvalidInput(
                    join(*(("jobs", n) if batch else ()), *field), f"{message}; see p2pctl cluster quota list"
                )


def report(planner: Planner) -> QuotaList:
    """The limits and usage of every user who has a quota, or running or pending jobs."""
    quotas, usage = planner.quotas, usage_by_user(planner.usage)
    held = dict.fromkeys({*quotas.records, *usage, *(lane.user for lane in planner.lanes.values())}, 0)
    for lane in planner.lanes.values():
        held[lane.user] += lane.undecided * planner.is_over_quota(lane)
    users: list[UserQuota] = [
        {
            "user": user,
            "limits": _limits(quotas.limits(user)),
            "own": sorted(quotas.records.get(user, ())),
            "usage": _usage(usage.get(user, HeldResources()).amounts),
            "jobs_over_quota": held[user],
        }
        for user in sorted(held.keys() - {DEFAULT, ""})
    ]
    return {"default": _limits(quotas.limits(DEFAULT)), "users": users}


def _usage(amounts: Amounts) -> QuotaUsage:
    return {"gpus": _units(amounts.gpus), "cpus": _units(amounts.cpus), "jobs": amounts.jobs // WHOLE}


def _limits(amounts: Amounts) -> QuotaLimits:
    gpus, cpus = (None if milli == ALL else _units(milli) for milli in (amounts.gpus, amounts.cpus))
    return {"gpus": gpus, "cpus": cpus, "jobs": None if amounts.jobs == ALL else amounts.jobs // WHOLE}


def _units(milli: int) -> float:
    return milli / WHOLE if milli % WHOLE else milli // WHOLE
