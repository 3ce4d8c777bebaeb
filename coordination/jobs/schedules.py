"""Schedules of recurring jobs: their validation, and their records. `due_times` says when they are due.

`coordination.leader.auto_submit.schedules` submits due jobs on the leader. `coordination.queue.tables.schedules` stores
each schedule's next due time, so that a new leader neither repeats nor misses a run.
"""

from __future__ import annotations

from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from typing import Annotated, Any, Literal, NotRequired
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError
from pydantic import AfterValidator, Field, model_validator
from typing_extensions import TypedDict

from coordination.jobs import due_times
from coordination.jobs.field_types import StrictModel
from coordination.jobs.job import JobSpec
from coordination.jobs.states import JobState
from coordination.responses import AsOf, At, says

MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
UNSUBMITTED = "cannot be submitted: "  # starts a stored note, which leaders of other releases read
_REFERENCE = datetime(2024, 1, 1, tzinfo=UTC)


@lru_cache(maxsize=64)
def zone_named(name: str) -> tzinfo:
    """Raises ValueError."""
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise ValueError(f"there is no time zone {name[:40]!r}; write it as in 'Europe/Berlin' or 'UTC'") from None


def _timezone(name: str) -> str:
    zone_named(name)
    return name


def _cron(text: str) -> str:
    text = MACROS.get(text.strip().lower(), text)  # expanded for nodes and clients that support no macros
    if text.lstrip().startswith("@"):
        raise ValueError(f"unknown macro; use one of {', '.join(MACROS)}")
    if len(text.split()) != 5:
        raise ValueError("must have five fields: minute, hour, day of month, month, day of week, such as '30 3 * * *'")
    try:
        next(CronSim(text, _REFERENCE))
    except CronSimError as error:
        raise ValueError(f"is not a cron expression: {str(error)[:1].lower()}{str(error)[1:]}") from None
    except StopIteration:
        raise ValueError("is never due within fifty years") from None
    return " ".join(text.split())


class Schedule(StrictModel):
    """A recurring job, as written in jobs.yaml or sent to ``/schedules``."""

    cron: Annotated[str, Field(max_length=200), AfterValidator(_cron)] = Field(
        description="minute, hour, day of month, month, day of week; or @hourly, @daily, @weekly, @monthly, @yearly"
    )
    timezone: Annotated[str, Field(min_length=1, max_length=64), AfterValidator(_timezone)] = Field(
        "UTC", description="time zone of the cron expression, such as Europe/Berlin"
    )
    job: JobSpec = Field(description="the job to submit, as for POST /jobs")
    overlap: bool = Field(False, description="whether a run may start while the previous one is unfinished")
    catch_up: bool = Field(True, description="whether one run makes up for those missed while there was no leader")
    enabled: bool = Field(True, description="whether the schedule submits jobs")

    @model_validator(mode="after")
    def _job_has_no_time_of_its_own(self) -> Schedule:
        for name in ("not_before", "depends_on", "from"):
            if getattr(self.job, name) not in (None, [], {}):
                raise ValueError(f"job: {name} cannot be given: the schedule determines when runs start")
        if self.job.cache:
            raise ValueError("job: cache cannot be given: a schedule creates a job each time that it is due")
        if self.overlap and self.job.unique_key is not None:
            raise ValueError("overlap: true cannot be combined with a unique_key in the job")
        return self

    def due_after(self, now_ms: int) -> int:
        """The first due time after `now_ms`, unix milliseconds; 0 = never."""
        return due_times.due_after(self.cron, zone_named(self.timezone), now_ms) if self.enabled else 0


class ScheduleRecord(TypedDict):
    """A recurring job."""

    name: str
    origin: Annotated[Literal["file", "api"], says("file: defined in jobs.yaml, and can only be changed there")]
    schedule: Annotated[dict[str, Any], says("the definition as written, without defaults")]
    next_due_at: Annotated[At | None, says("null: never")]
    changed_at: At
    runs: int
    skipped: Annotated[int, says("runs that were skipped because the previous one was unfinished")]
    last_due_at: At | None
    last_job: str | None
    last_state: Annotated[JobState | None, says("state of `last_job`; null if there is none or it was deleted")]
    note: Annotated[str | None, says("why the last run was skipped or rejected")]
    warnings: NotRequired[Annotated[list[str], says("after a change: problems of its job, such as an exceeded quota")]]
    as_of: NotRequired[AsOf]
