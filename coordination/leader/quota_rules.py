"""The leader's use of quotas outside placement: loading them, checking submissions and reporting usage.

`coordination.scheduling.quotas` enforces them.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from coordination.errors import InvalidInput
from coordination.jobs.lane import lane_key
from coordination.jobs.validation import join
from coordination.queue.commands import NewJob
from coordination.reads.reader import QueueReader
from coordination.scheduling.fit import WHOLE, need_of
from coordination.scheduling.planner import Planner
from coordination.scheduling.quotas import DEFAULT, KIND, Amounts, Quotas, Records, Usage, usage_by_user
from coordination.scheduling.shelves import ALL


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


def report(planner: Planner) -> dict[str, Any]:
    """``{"default", "users"}``: the limits and usage of every user who has a quota, or running or pending jobs."""
    quotas, usage = planner.quotas, usage_by_user(planner.usage)
    held = dict.fromkeys({*quotas.records, *usage, *(lane.user for lane in planner.lanes.values())}, 0)
    for lane in planner.lanes.values():
        held[lane.user] += lane.undecided * planner.is_over_quota(lane)
    users = [
        {
            "user": user,
            "limits": _as_json(quotas.limits(user)),
            "own": sorted(quotas.records.get(user, ())),
            "usage": _as_json(usage.get(user, Usage()).amounts),
            "jobs_over_quota": held[user],
        }
        for user in sorted(held.keys() - {DEFAULT, ""})
    ]
    return {"default": _as_json(quotas.limits(DEFAULT)), "users": users}


def _as_json(amounts: Amounts) -> dict[str, float | None]:
    return {
        resource: None if milli == ALL else milli / WHOLE if milli % WHOLE else milli // WHOLE
        for resource, milli in amounts._asdict().items()
    }
