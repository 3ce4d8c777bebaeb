"""Lists the recurring work of the definition in force, with the names that it reads and publishes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Literal, NamedTuple

from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.jobs.schedules import ScheduleRecord
from coordination.jobs.series import JobSeries
from coordination.jobs.validation import validated
from coordination.leader.submitting.flows import Flow, flow_of_job, flow_of_series


class DeclaredWork(NamedTuple):
    """A series of a populated kind, a job of a loop, or the job of a schedule."""

    by: Literal["populator", "loop", "schedule"]
    name: str  # of the kind, loop or schedule
    series: JobSeries
    flow: Flow


def of_definition(kinds: Kinds, schedules: Sequence[ScheduleRecord]) -> Iterator[DeclaredWork]:
    """Leaves out the work that is invalid, which the populator and the scheduler report."""
    for name, kind in kinds.by_name.items():
        for params in kind.combinations() if kind.populate else ():
            with suppress(InvalidInput, ValueError):
                yield DeclaredWork("populator", name, kind.series(name, params), flow_of_series(name, kind, params))
    for name, loop in kinds.loops.items():
        with suppress(InvalidInput, ValueError):
            yield from (_of_job("loop", name, job, kinds) for job in loop.jobs)
    for row in schedules:
        with suppress(InvalidInput, ValueError):
            yield _of_job("schedule", row["name"], validated(JobSpec, row["schedule"]["job"]), kinds)


def _of_job(by: Literal["loop", "schedule"], name: str, job: JobSpec, kinds: Kinds) -> DeclaredWork:
    flow = flow_of_job((f"{by}s", name), job, kinds)
    return DeclaredWork(by, name, kinds.by_name[flow.kind].series(flow.kind, job.params), flow)
