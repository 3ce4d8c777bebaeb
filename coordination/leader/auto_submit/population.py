"""How many jobs of each kind the populator should add now. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination.jobs.kinds import Kinds, Populate
from coordination.responses import says

MAX_ADDED_AT_ONCE = 1_000
PAUSE_AFTER_FAILURES = 10  # in the last hour, with no completion; more jobs would only waste resources


@dataclass(frozen=True, slots=True, kw_only=True)
class KindCounts:
    """The job counts of one kind: unfinished now, submitted in total, and finished in the last hour."""

    unfinished: int = 0
    submitted_ever: int = 0
    completed_hour: int = 0
    failed_hour: int = 0
    since_added: float = float("inf")  # seconds since the populator last added some


@dataclass(frozen=True, slots=True)
class Wanted:
    """Jobs to add, as bodies of ``POST /jobs``, with a status message for ``/populator``."""

    kind: str
    jobs: list[dict[str, Any]]
    why: str
    is_paused: bool = False


def wanted(
    kinds: Kinds, counts: dict[str, KindCounts], *, force: bool, totals: Mapping[str, int] | None = None
) -> list[Wanted]:
    """The missing jobs of each populated kind. `force` overrides a kind's pauses, but not its total. `totals` overrides
    the kinds' own totals."""
    plan = []
    for name, kind in sorted(kinds.by_name.items()):
        if kind.populate is None:
            continue
        have = counts.get(name, KindCounts())
        lacking = max(kind.populate.pending - have.unfinished, 0)
        why = f"{have.unfinished} of {kind.populate.pending} in the queue"
        total = (totals or {}).get(name, kind.populate.total)
        if total is not None:
            why += f", {have.submitted_ever} of {total} ever"
            lacking = min(lacking, max(total - have.submitted_ever, 0))
        if have.since_added < kind.populate.every_seconds and not force:
            lacking, why = 0, f"{why}, next in {kind.populate.every_seconds - have.since_added:.0f} s"
        is_paused = have.failed_hour >= PAUSE_AFTER_FAILURES and have.completed_hour == 0 and not force
        if is_paused:
            lacking, why = 0, f"paused: all {have.failed_hour} of the last hour failed"
        lacking = min(lacking, MAX_ADDED_AT_ONCE)
        jobs = [numbered_job(name, kind.populate, have.submitted_ever + n) for n in range(lacking)]
        plan.append(Wanted(name, jobs, why, is_paused))
    return plan


class PopulatorTarget(TypedDict):
    """The populator's target for one kind, and the current counts."""

    pending: Annotated[int, says("target number of unfinished jobs")]
    unfinished: Annotated[int, says("current number of unfinished jobs")]
    total: Annotated[int | None, says("limit on the total number of jobs; null: no limit")]
    submitted: Annotated[int, says("total number of jobs submitted, by any user")]
    every_seconds: Annotated[float, says("minimum interval between two refills")]


def targets(
    kinds: Kinds, counts: dict[str, KindCounts], *, totals: Mapping[str, int] | None = None
) -> dict[str, PopulatorTarget]:
    """The target and current counts of each kind, for ``/populator``."""
    found: dict[str, PopulatorTarget] = {}
    for name, kind in sorted(kinds.by_name.items()):
        if kind.populate is not None:
            have = counts.get(name, KindCounts())
            found[name] = {
                "pending": kind.populate.pending,
                "unfinished": have.unfinished,
                "total": (totals or {}).get(name, kind.populate.total),
                "submitted": have.submitted_ever,
                "every_seconds": kind.populate.every_seconds,
            }
    return found


def numbered_job(kind: str, rule: Populate, number: int) -> dict[str, Any]:
    """Job number `number` of its kind: each varied param takes its next value, like the digits of a counter."""
    params: dict[str, Any] = {}
    rest = number
    for name, values in sorted(rule.vary.items()):
        params[name] = values[rest % len(values)]
        rest //= len(values)
    if rule.seed_param is not None:
        params[rule.seed_param] = number + 1
    return {"kind": kind, "params": params, "group": "populator"}
