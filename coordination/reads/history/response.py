"""The response of ``GET /history``. Lists of steps are oldest first, and omit the steps in which nothing happened."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.alert_catalogue import Severity
from coordination.responses import At, says

StepStart = Annotated[float, says("start of the step, in unix seconds")]
AdminsOnly = Annotated[str | None, says("null unless the caller is an admin")]
SubmittedBy = Literal["populator", "loop", "schedule", "user", "*"]
IncidentType = Literal["alert", "failing", "pause", "cordon", "node_lost", "no_leader"]
IdleCause = Literal["no_jobs", "paused", "jobs_do_not_fit", "node_cordoned", "node_away", "gpu_unavailable"]


class ResultNumber(TypedDict):
    """The values of one number in the results or metrics of completed jobs."""

    count: Annotated[int, says("number of jobs that reported it")]
    sum: float
    mean: float
    min: float
    max: float
    last: float


class WorkTotals(TypedDict):
    """An attempt's time counts in the step in which the attempt ended."""

    completed: int
    failed: Annotated[int, says("jobs that failed with no attempt left")]
    retried: Annotated[int, says("attempts that failed and were retried")]
    run_seconds: float
    gpu_seconds: float
    numbers: dict[str, ResultNumber]


class WorkStep(WorkTotals):
    at: StepStart


class WorkHistory(TypedDict):
    """The jobs of one kind and variant that have the same submitter and publish the same name."""

    kind: Annotated[str, says("`*`: the kinds that a limit has merged")]
    variant: Annotated[
        dict[str, str] | None, says("the values of `populate.vary`; null: the variants that a limit has merged")
    ]
    publishes: Annotated[str | None, says("the name that these recurring jobs publish; null: none, or not recorded")]
    by: Annotated[SubmittedBy, says("what submitted the jobs; `*` if a limit has merged them")]
    name: Annotated[str | None, says("name of the loop or schedule")]
    total: WorkTotals
    steps: list[WorkStep]


class CapacityTotals(TypedDict):
    """The time of the workers' GPUs and cores. It is busy while a job holds it. Time without a leader is omitted."""

    gpu_seconds: float
    busy_gpu_seconds: float
    idle_gpu_seconds: Annotated[dict[IdleCause, float], says("the remainder, by cause")]
    cpu_seconds: float
    busy_cpu_seconds: float
    idle_cpu_seconds: Annotated[dict[IdleCause, float], says("the remainder, by cause")]


class CapacityStep(CapacityTotals):
    at: StepStart


class CapacityHistory(TypedDict):
    total: CapacityTotals
    steps: list[CapacityStep]


class NameStep(TypedDict):
    at: StepStart
    published: int


class NameHistory(TypedDict):
    """The number of new versions of a name. It is exact even if `publications` lists only some."""

    name: Annotated[str, says("`*`: the names that a limit has merged")]
    published: int
    steps: list[NameStep]


class Publication(TypedDict):
    """A new version of a name."""

    at: At
    name: str
    version: int
    job: Annotated[str | None, says("null for an upload")]
    kind: Annotated[str | None, says("the job's kind")]
    numbers: Annotated[dict[str, float], says("of the job's result and metrics; those of `publish_if` come first")]


class DroppedVersion(TypedDict):
    """A version that was dropped by hand, or a roll-back."""

    at: At
    name: str
    version: Annotated[int | None, says("null: all versions; with `withdrawn`, the one that is the newest again")]
    withdrawn: NotRequired[Annotated[list[str], says("only for a roll-back: what it withdrew, such as `net@5-9`")]]
    user: AdminsOnly


class DefinitionChange(TypedDict):
    at: At
    version: Annotated[int | None, says("null: the cluster returned to the nodes' files")]
    reverted_to: Annotated[int | None, says("the earlier version that it repeats")]
    user: AdminsOnly


class Incident(TypedDict):
    type: IncidentType
    subject: Annotated[
        str, says("an alert's name, a node, or failing or paused work, such as `kind training`; empty for `no_leader`")
    ]
    node: Annotated[str | None, says("the node that raised an alert about itself")]
    severity: Annotated[Severity, says("the highest that it reached")]
    cause: Annotated[str, says("the message at its start")]
    started_at: At
    ended_at: Annotated[float | None, says("unix seconds; null while it lasts")]
    seconds: Annotated[float, says("its duration so far, without the time between merged occurrences")]
    times: Annotated[int, says("number of occurrences; above 1 if a limit has merged them")]


class History(TypedDict):
    """What happened in a period. All lists of events are oldest first."""

    since: Annotated[float, says("the requested start, rounded down to a step, in unix seconds")]
    until: At
    step_seconds: int
    recorded_since: Annotated[float | None, says("when the records begin, in unix seconds; null until the first one")]
    work: list[WorkHistory]
    capacity: CapacityHistory
    names: list[NameHistory]
    publications: list[Publication]
    drops: list[DroppedVersion]
    definitions: list[DefinitionChange]
    incidents: Annotated[list[Incident], says("those that overlap the period")]
    left_out: Annotated[list[str], says("what the limits of the history have merged or dropped in this period")]
