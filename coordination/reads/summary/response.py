"""The JSON form of ``GET /summary``."""

from __future__ import annotations

from typing import Annotated, Literal

from typing_extensions import TypedDict

from coordination.reads.history.response import DefinitionChange, DroppedVersion, IdleCause, Incident
from coordination.reads.lags import Lag
from coordination.responses import AsOf, At, says

Retired = Annotated[bool, says("whether it belongs to recurring work that the definition no longer has")]


class ResourceUse(TypedDict):
    """The time of the GPUs, or of the cores if there were no GPUs. It is busy while a job holds it."""

    resource: Literal["gpu", "cpu"]
    seconds: float
    busy_seconds: float
    idle_seconds: Annotated[dict[IdleCause, float], says("the remainder, by cause, the largest first")]


class ChosenNumber(TypedDict):
    """The first number that `publish_if` names, or else the first in the job's result."""

    name: str
    first: Annotated[float, says("its value at the start of the period")]
    last: Annotated[float, says("its newest value")]
    per_hour: Annotated[float | None, says("its sum per hour, if it seems to count things, as `games` does")]


class WorkFigures(TypedDict):
    completed: int
    failed: Annotated[int, says("jobs that failed with no attempt left")]
    retried: Annotated[int, says("attempts that failed and were retried")]
    run_seconds: float
    gpu_seconds: float
    per_hour: Annotated[float, says("completed jobs per hour")]
    trend: Annotated[
        float | None,
        says("change of `per_hour` from the first half of the period to the second; null with too few jobs to compare"),
    ]
    number: ChosenNumber | None


class VariantSummary(WorkFigures):
    """One run: the jobs with one submitter and one combination of `vary` that publish one name."""

    variant: Annotated[dict[str, str] | None, says("the values of `populate.vary`; null: variants that were merged")]
    publishes: str | None
    by: Annotated[str, says("`populator`, `user`, `loop NAME` or `schedule NAME`")]
    is_retired: Retired


class KindSummary(WorkFigures):
    """The jobs of a kind, from all submitters. Its `number` is that of its current run, and null if it has several."""

    kind: str
    is_retired: Retired
    variants: Annotated[list[VariantSummary], says("its runs, retired ones last; empty if it has one, without `vary`")]


class TurningPoint(TypedDict):
    """A peak or a trough that lies clearly outside the first and the last value. Dropped and withdrawn versions do
    not count."""

    version: int
    value: float


class NameSummary(TypedDict):
    """The current version of a name."""

    name: str
    version: int
    is_retired: Retired
    created_at: At
    age_seconds: float
    published: Annotated[int, says("number of new versions in the period")]
    number: Annotated[ChosenNumber | None, says("null unless a job of the period made this version")]
    turn: Annotated[TurningPoint | None, says("of `number`; null if it has not turned")]


class PlayerLag(Lag):
    series: Annotated[str, says("the players' kind and their values of `vary`, such as `selfplay size=9`")]


class Summary(TypedDict):
    """What happened in a period. All lists of events are oldest first."""

    since: Annotated[float, says("start of the period or of the records, rounded down to a step, in unix seconds")]
    requested_since: Annotated[float, says("the start that the request named, in unix seconds")]
    until: At
    recorded_since: Annotated[float | None, says("when the records begin, in unix seconds; null until the first one")]
    use: Annotated[ResourceUse | None, says("null if no worker was recorded")]
    kinds: Annotated[list[KindSummary], says("those that ran, and those of the populator; retired ones last")]
    names: Annotated[
        list[NameSummary], says("promoted models first, retired names last, and otherwise the oldest first")
    ]
    lags: list[PlayerLag]
    definitions: list[DefinitionChange]
    drops: Annotated[list[DroppedVersion], says("versions that were dropped by hand, as in a roll-back")]
    incidents: Annotated[list[Incident], says("those that overlap the period")]
    left_out: Annotated[list[str], says("what the limits of the history have merged or dropped in this period")]
    as_of: AsOf
