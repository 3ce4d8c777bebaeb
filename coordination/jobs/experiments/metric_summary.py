"""The summary of a job's metrics, and the form in which it is sent and stored. Pure.

An attempt that was restored from a snapshot reports the summary of the whole job, because the snapshot has the earlier
values. Summaries are joined here only for attempts that resumed from something else.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from config import json_text
from coordination.migrations import metric_rows
from coordination.responses import says

MOST_METRICS = 100  # of one job
READ_RESULT_BYTES = 4_096  # the numbers of a larger result.json are added by the worker, and not at each read


class RunMetric(TypedDict):
    """The values of one metric in one run. A value that is not a finite number is null."""

    last: float | None
    min: float | None  # null, like `max`, only if no value was finite
    max: float | None
    step: Annotated[float | None, says("the step of the last value")]  # null for a number only in the job's result
    incomplete: NotRequired[Annotated[str, says("why some values are missing")]]


Summary = dict[str, RunMetric]
# What `publish_if` judges: the values with which an attempt's sources end, which differ only in their rounding, or the
# reason why there is no such value.
FinalValue = list[float] | str


@dataclass(slots=True)
class Extent:
    """A `RunMetric` as an attempt reports it, with the step of its first value. With `follows`, it is complete once
    it is joined with an earlier extent that has reached that step."""

    last: float | None = None
    min: float | None = None
    max: float | None = None
    step: float | None = None
    first_step: float | None = None
    incomplete: str = ""
    follows: float | None = None

    def end_with(self, value: float) -> None:
        self.last = value
        self._widen(value)

    def summary(self) -> RunMetric:
        found: RunMetric = {"last": self.last, "min": self.min, "max": self.max, "step": self.step}
        if self.incomplete:
            found["incomplete"] = self.incomplete
        return found

    def _widen(self, value: float | None) -> None:
        if value is not None:
            if self.min is None or value < self.min:
                self.min = value
            if self.max is None or value > self.max:
                self.max = value

    def after(self, earlier: Extent) -> Extent:
        """This attempt's extent, joined with that of an earlier attempt if this one resumed from a later step."""
        if self.first_step is None or earlier.first_step is None:
            return self
        if self.first_step <= earlier.first_step and self.follows != 0:
            return (
                self if self.follows is None else replace(self, incomplete=earlier.incomplete, follows=earlier.follows)
            )
        is_bridged = self.follows is not None and (earlier.step or 0) >= self.follows
        incomplete = earlier.incomplete or ("" if is_bridged else self.incomplete)
        joined = replace(self, first_step=earlier.first_step, incomplete=incomplete, follows=None)
        joined._widen(earlier.min)
        joined._widen(earlier.max)
        return joined


def packed(extents: Mapping[str, Extent], finals: Mapping[str, FinalValue] | None = None) -> bytes | None:
    """JSON: ``{name: [last, min, max, step, first step, incomplete, follows]}``, or None if there are no metrics.
    A row ends with its entry in `finals`, unless that is the last value of a complete metric."""
    rows: dict[str, list[object]] = {
        name: [extent.last, extent.min, extent.max, extent.step, extent.first_step, extent.incomplete, extent.follows]
        for name, extent in extents.items()
    }
    for name, final in (finals or {}).items():
        if final != [extents[name].last] or extents[name].incomplete:
            rows[name].append(final)
    return json.dumps(rows, separators=(",", ":")).encode() if rows else None


def add_result(extents: dict[str, Extent], numbers: Mapping[str, float]) -> None:
    """Adds the numbers of a job's result as the last values of their metrics."""
    for name, value in numbers.items():
        extents[name] = replace(extents.get(name) or Extent())
        extents[name].end_with(value)


def of_job(attempts: Sequence[bytes], result: Mapping[str, float], first_attempt: int = 1) -> Summary:
    """Joins the `packed` summaries of a job's attempts, oldest first, and the numbers of its result. The first summary
    is that of `first_attempt`."""
    if not attempts:
        return {name: {"last": value, "min": value, "max": value, "step": None} for name, value in result.items()}
    if len(attempts) == 1 and not result:  # like the case above, this is common and takes half the time
        rows = json_text.read(attempts[0]).items()
        return {
            name: {"last": row[0], "min": row[1], "max": row[2], "step": row[3]}
            if not any(row[5:6])
            else Extent(*row[:7]).summary()
            for name, row in rows
        }
    extents: dict[str, Extent] = {}
    tables = [json_text.read(body) for body in attempts]
    for attempt, table in enumerate(tables, first_attempt):
        for name, row in table.items():
            own = Extent(*row[:7])
            extents[name] = own.after(extents[name]) if name in extents else own
            if extents[name].first_step == own.first_step and (why := metric_rows.why_incomplete(row, attempt, tables)):
                extents[name].incomplete = why
    add_result(extents, result)
    return {name: extent.summary() for name, extent in extents.items()}
