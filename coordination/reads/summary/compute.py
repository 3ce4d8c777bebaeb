"""Condenses the history of a period into its summary. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from coordination.reads.history.response import CapacityTotals, History, Publication, WorkHistory, WorkStep
from coordination.reads.summary import response as r
from coordination.reads.summary.names import CurrentVersion
from coordination.reads.summary.runs import DeclaredRun, Run, runs_of
from coordination.responses import AsOf

HOUR = 3_600
LEAST_FOR_TREND = 5  # jobs in the first half of the period
TURN_OF_RANGE, TURN_OF_VALUE = 0.25, 0.05  # a turn lies outside both ends by more than each of these shares

_Gone = Collection[tuple[str, int | None]]  # names and versions
_Reverted = Mapping[str, r.ChosenNumber | None]  # see `_reverted`


class Present(NamedTuple):
    """What the summary needs beside the history."""

    runs: Sequence[DeclaredRun]
    declared_names: Collection[str]
    versions: Sequence[CurrentVersion]
    as_of: AsOf
    gone: Collection[tuple[str, int]] = ()  # those of the history's publications that are withdrawn or were dropped
    lags: Sequence[r.PlayerLag] = ()


class _Period(NamedTuple):
    """The recorded part of the period. `middle` is the start of a step."""

    start: float
    middle: float
    end: float

    def per_hour(self, amount: float) -> float:
        return amount * HOUR / max(self.end - self.start, 1)


def summarize(history: History, present: Present, requested_since: float) -> r.Summary:
    period = _period(history)
    rows: dict[str, list[WorkHistory]] = {run.kind: [] for run in present.runs if run.by == "populator"}
    for row in history["work"]:
        rows.setdefault(row["kind"], []).append(row)
    declared = {kind: [run for run in present.runs if run.kind == kind] for kind in rows}
    runs = {kind: runs_of(rows[kind], declared[kind]) for kind in sorted(rows)}
    gone = {*present.gone, *((drop["name"], drop["version"]) for drop in history["drops"] if "withdrawn" not in drop)}
    names = _names(history, present.versions, gone, _retired_names(runs.values(), present))
    reverted = _reverted(history, names, gone)
    kinds = [_kind(kind, runs[kind], period, reverted, is_declared=bool(declared[kind])) for kind in runs]
    return {
        "since": history["since"],
        "requested_since": requested_since,
        "until": history["until"],
        "recorded_since": history["recorded_since"],
        "use": _use(history["capacity"]["total"]),
        "kinds": sorted(kinds, key=lambda kind: kind["is_retired"]),
        "names": names,
        "lags": list(present.lags),
        "definitions": history["definitions"],
        # To drop all versions of any other name is to tidy up.
        "drops": [drop for drop in history["drops"] if drop["version"] or drop["name"] in present.declared_names],
        "incidents": history["incidents"],
        "left_out": history["left_out"],
        "as_of": present.as_of,
    }


def _period(history: History) -> _Period:
    since, step, end = history["since"], history["step_seconds"], history["until"]
    start = min(max(since, history["recorded_since"] or since), end)
    return _Period(start, since + round(((start + end) / 2 - since) / step) * step, end)


def _use(total: CapacityTotals) -> r.ResourceUse | None:
    use: r.ResourceUse
    if total["gpu_seconds"]:
        seconds, busy, idle = total["gpu_seconds"], total["busy_gpu_seconds"], total["idle_gpu_seconds"]
    else:
        seconds, busy, idle = total["cpu_seconds"], total["busy_cpu_seconds"], total["idle_cpu_seconds"]
    use = {
        "resource": "gpu" if total["gpu_seconds"] else "cpu",
        "seconds": seconds,
        "busy_seconds": busy,
        "idle_seconds": dict(sorted(idle.items(), key=lambda item: -item[1])),
    }
    return use if seconds else None


# -- work --------------------------------------------------------------------------------------------------------------


def _kind(kind: str, runs: list[Run], period: _Period, reverted: _Reverted, *, is_declared: bool) -> r.KindSummary:
    variants: list[r.VariantSummary] = [
        {
            "variant": None if run.params is None else dict(run.params),
            "publishes": run.publishes,
            "by": f"{run.by} {run.name}" if run.name else run.by,
            "is_retired": run.is_retired,
            **_figures(run.steps, _number(run, period, reverted), period),
        }
        for run in runs
    ]
    current = [run for run in variants if not run["is_retired"]]
    recurring = [run for run in current if run["by"] != "user"]
    candidates = recurring or current or ([] if is_declared else variants)
    number = candidates[0]["number"] if len(candidates) == 1 else None
    is_divided = len(runs) > 1 or any(run.params or (run.is_retired and is_declared) for run in runs)
    return {
        "kind": kind,
        "is_retired": not (is_declared or current),
        **_figures([step for run in runs for step in run.steps], number, period),
        "variants": variants if is_divided else [],
    }


def _newest_number(steps: Iterable[WorkStep]) -> str:
    """The history lists the chosen number first. Empty if no job reported a number."""
    newest = max((step for step in steps if step["numbers"]), key=lambda step: step["at"], default=None)
    return next(iter(newest["numbers"])) if newest else ""


def _figures(steps: list[WorkStep], number: r.ChosenNumber | None, period: _Period) -> r.WorkFigures:
    completed = sum(step["completed"] for step in steps)
    return {
        "completed": completed,
        "failed": sum(step["failed"] for step in steps),
        "retried": sum(step["retried"] for step in steps),
        "run_seconds": sum(step["run_seconds"] for step in steps),
        "gpu_seconds": sum(step["gpu_seconds"] for step in steps),
        "per_hour": period.per_hour(completed),
        "trend": _trend(steps, period),
        "number": number,
    }


def _trend(steps: list[WorkStep], period: _Period) -> float | None:
    earlier = sum(step["completed"] for step in steps if step["at"] < period.middle)
    later = sum(step["completed"] for step in steps if step["at"] >= period.middle)
    if earlier < LEAST_FOR_TREND or not period.start < period.middle < period.end:
        return None
    return later / (period.end - period.middle) / (earlier / (period.middle - period.start)) - 1


def _number(run: Run, period: _Period, reverted: _Reverted) -> r.ChosenNumber | None:
    name = _newest_number(run.steps)
    if not name or run.params is None:
        return None
    values = [
        step["numbers"][name] for step in sorted(run.steps, key=lambda step: step["at"]) if name in step["numbers"]
    ]
    is_plural = name.endswith("s") and not name.endswith(("ss", "_seconds", "_ms", "_s"))
    is_count = is_plural and all(value["min"] >= 0 and value["sum"] % 1 == 0 == value["min"] % 1 for value in values)
    if run.publishes and run.publishes in reverted and not is_count:
        return reverted[run.publishes]
    return {
        "name": name,
        "first": values[0]["mean"],
        "last": values[-1]["last"],
        "per_hour": period.per_hour(sum(value["sum"] for value in values)) if is_count else None,
    }


# -- names -------------------------------------------------------------------------------------------------------------


def _retired_names(runs: Iterable[list[Run]], present: Present) -> set[str]:
    names = {run.publishes for of_kind in runs for run in of_kind if run.is_retired and run.publishes}
    return names - {run.publishes for run in present.runs} - {*present.declared_names}


def _reverted(history: History, names: Sequence[r.NameSummary], gone: _Gone) -> _Reverted:
    """The number of the current version, for each name whose last publication was withdrawn or dropped."""
    last = {listed["name"]: listed["version"] for listed in history["publications"]}
    numbers = {row["name"]: row["number"] for row in names}
    return {name: numbers.get(name) for name, version in last.items() if (name, version) in gone}


def _names(
    history: History, versions: Sequence[CurrentVersion], gone: _Gone, retired: Collection[str]
) -> list[r.NameSummary]:
    published = {row["name"]: row["published"] for row in history["names"]}
    publications: defaultdict[str, list[Publication]] = defaultdict(list)
    for listed in history["publications"]:
        if (listed["name"], listed["version"]) not in gone:
            publications[listed["name"]].append(listed)
    return [
        {
            "name": current.name,
            "version": current.version,
            "is_retired": current.name in retired,
            "created_at": current.created_at,
            "age_seconds": max(history["until"] - current.created_at, 0),
            "published": published.get(current.name, 0),
            "number": (number := _number_of_version(publications[current.name], current.version)),
            "turn": _turn(publications[current.name], number) if number else None,
        }
        for current in sorted(versions, key=lambda row: (row.name in retired, row.role, row.created_at, row.name))
    ]


def _number_of_version(publications: list[Publication], version: int) -> r.ChosenNumber | None:
    """After a roll-back, the current version is not the last publication."""
    numbers = next((listed["numbers"] for listed in reversed(publications) if listed["version"] == version), {})
    for name, last in numbers.items():
        first = next(listed["numbers"][name] for listed in publications if name in listed["numbers"])
        return {"name": name, "first": first, "last": last, "per_hour": None}
    return None


def _turn(publications: list[Publication], number: r.ChosenNumber) -> r.TurningPoint | None:
    """The version that lies furthest outside both ends, and the newest among equals."""
    low, high = sorted((number["first"], number["last"]))
    points = (
        (max(value - high, low - value), listed["version"], value)
        for listed in publications
        if (value := listed["numbers"].get(number["name"])) is not None
    )
    excess, version, value = max(points, default=(0.0, 0, 0.0))
    is_clear = excess > max(TURN_OF_RANGE * (high - low + excess), TURN_OF_VALUE * abs(value))
    return {"version": version, "value": value} if is_clear else None
