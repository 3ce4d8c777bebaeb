"""Responses about what the machines of pools have cost."""

from __future__ import annotations

from typing import Annotated, Literal

from typing_extensions import TypedDict

from coordination.responses import AsOf, At, says


class Cost(TypedDict):
    """An amount of money, and the time that it paid for."""

    cost: Annotated[float, says("in the currency of the pools' prices")]
    node_hours: Annotated[float, says("hours of machines; jobs that share a machine divide its hours")]
    gpu_hours: float


class CostOf(Cost):
    """What the jobs of one pool, user, group or kind have cost, or one job or array."""

    of: Annotated[str | None, says("the pool, user, job, group or kind; null for jobs without a user")]
    name: Annotated[str | None, says("the job's name; null unless `by` is `job`")]
    user: Annotated[str | None, says("the job's submitter; null unless `by` is `job`")]


class IdleCost(Cost):
    """The time in which a pool's machines had no job, and the GPU hours that were allocated to none."""

    pool: str


class CostReport(TypedDict):
    since: At
    until: At
    by: Literal["pool", "user", "job", "group", "kind"]
    rows: Annotated[list[CostOf], says("highest cost first, then most GPU hours and node hours")]
    omitted: Annotated[int, says("number of rows beyond `limit`")]
    others: Annotated[Cost, says("the sum of the omitted rows")]
    idle: Annotated[list[IdleCost], says("one for each pool that had a machine in the period")]
    total: Annotated[Cost, says("the sum of `rows`, `others` and `idle`")]
    warnings: list[str]
    as_of: AsOf
