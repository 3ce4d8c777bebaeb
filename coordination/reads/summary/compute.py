"""Condenses the history of a period into its summary. Pure."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from statistics import fmean
from typing import NamedTuple

from coordination.reads.history.response import CapacityTotals, History, Publication, WorkHistory, WorkStep
from coordination.reads.summary import response as r
from coordination.reads.summary.names import CurrentVersion
from coordination.responses import AsOf

HOUR = 3_600
LEAST_FOR_TREND = 5  # jobs in the first half of the period
TURN_OF_RANGE, TURN_OF_VALUE = 0.25, 0.05  # a turn lies outside both ends by more than each of these shares


class Present(NamedTuple):
    """What the summary needs beside the history."""

    populated_kinds: Collection[str]
    declared_names: Collection[str]
    versions: Sequence[CurrentVersion]
    as_of: AsOf


class _Period(NamedTuple):
    """The recorded part of the period. `middle` is the start of a step."""

    start: float
    middle: float
    end: float

    def per_hour(self, amount: float) -> float:
        return amount * HOUR / max(self.end - self.start, 1)


def summarize(history: History, present: Present, requested_since: float) -> r.Summary:
    period = _period(history)
    rows: dict[str, list[WorkHistory]] = {kind: [] for kind in present.populated_kinds}
    for row in history["work"]:
        rows.setdefault(row["kind"], []).append(row)
    return {
        "since": history["since"],
        "requested_since": requested_since,
        "until": history["until"],
        "recorded_since": history["recorded_since"],
        "use": _use(history["capacity"]["total"]),
        "kinds": [_kind(kind, rows[kind], period) for kind in sorted(rows)],
        "names": _names(history, present.versions),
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


def _kind(kind: str, rows: list[WorkHistory], period: _Period) -> r.KindSummary:
    steps: defaultdict[str, list[WorkStep]] = defaultdict(list)  # by variant, for all submitters
    for row in rows:
        steps[json.dumps(row["variant"], sort_keys=True)] += row["steps"]
    recurring = [step for row in rows if row["by"] != "user" for step in row["steps"]]
    name = _newest_number(recurring) or _newest_number(step for row in rows for step in row["steps"])
    variants: list[r.VariantSummary] = [
        {"variant": json.loads(variant), **_figures([steps[variant]], name, period)} for variant in sorted(steps)
    ]
    has_variants = any(variant["variant"] for variant in variants)
    return {"kind": kind, **_figures(list(steps.values()), name, period), "variants": variants if has_variants else []}


def _newest_number(steps: Iterable[WorkStep]) -> str:
    """The history lists the chosen number first. Empty if no job reported a number."""
    newest = max((step for step in steps if step["numbers"]), key=lambda step: step["at"], default=None)
    return next(iter(newest["numbers"])) if newest else ""


def _figures(variants: list[list[WorkStep]], number: str, period: _Period) -> r.WorkFigures:
    steps = [step for variant in variants for step in variant]
    completed = sum(step["completed"] for step in steps)
    return {
        "completed": completed,
        "failed": sum(step["failed"] for step in steps),
        "retried": sum(step["retried"] for step in steps),
        "run_seconds": sum(step["run_seconds"] for step in steps),
        "gpu_seconds": sum(step["gpu_seconds"] for step in steps),
        "per_hour": period.per_hour(completed),
        "trend": _trend(steps, period),
        "number": _number(variants, number, period),
    }


def _trend(steps: list[WorkStep], period: _Period) -> float | None:
    earlier = sum(step["completed"] for step in steps if step["at"] < period.middle)
    later = sum(step["completed"] for step in steps if step["at"] >= period.middle)
    if earlier < LEAST_FOR_TREND or not period.start < period.middle < period.end:
        return None
    return later / (period.end - period.middle) / (earlier / (period.middle - period.start)) - 1


def _number(variants: list[list[WorkStep]], name: str, period: _Period) -> r.ChosenNumber | None:
    """Each variant gives its first and its last step, so that no variant is compared with another."""
    in_order = (sorted(steps, key=lambda step: step["at"]) for steps in variants)
    reported = ([step["numbers"][name] for step in steps if name in step["numbers"]] for steps in in_order)
    series = list(filter(None, reported))
    if not series:
        return None
    values = [value for steps in series for value in steps]
    is_plural = name.endswith("s") and not name.endswith(("ss", "_seconds", "_ms", "_s"))
    is_count = is_plural and all(value["min"] >= 0 and value["sum"] % 1 == 0 == value["min"] % 1 for value in values)
    return {
        "name": name,
        "first": fmean(steps[0]["mean"] for steps in series),
        "last": fmean(steps[-1]["last"] for steps in series),
        "per_hour": period.per_hour(sum(value["sum"] for value in values)) if is_count else None,
    }


# -- names -------------------------------------------------------------------------------------------------------------


def _names(history: History, versions: Sequence[CurrentVersion]) -> list[r.NameSummary]:
    published = {row["name"]: row["published"] for row in history["names"]}
    publications: defaultdict[str, list[Publication]] = defaultdict(list)
    for publication in history["publications"]:
        publications[publication["name"]].append(publication)
    dropped = {(drop["name"], drop["version"]) for drop in history["drops"] if "withdrawn" not in drop}
    return [
        {
            "name": current.name,
            "version": current.version,
            "created_at": current.created_at,
            "age_seconds": max(history["until"] - current.created_at, 0),
            "published": published.get(current.name, 0),
            "number": (number := _number_of_version(publications[current.name], current.version)),
            "turn": _turn(publications[current.name], number, dropped) if number else None,
        }
        for current in sorted(versions, key=lambda current: (current.role, current.created_at, current.name))
    ]


def _number_of_version(publications: list[Publication], version: int) -> r.ChosenNumber | None:
    """After a roll-back, the current version is not the last publication."""
    numbers = next((listed["numbers"] for listed in reversed(publications) if listed["version"] == version), {})
    for name, last in numbers.items():
        first = next(listed["numbers"][name] for listed in publications if name in listed["numbers"])
        return {"name": name, "first": first, "last": last, "per_hour": None}
    return None


def _turn(
    publications: list[Publication], number: r.ChosenNumber, dropped: Collection[tuple[str, int | None]]
) -> r.TurningPoint | None:
    """The version that lies furthest outside both ends, and the newest among equals."""
    low, high = sorted((number["first"], number["last"]))
    points = (
        (max(value - high, low - value), listed["version"], value)
        for listed in publications
        if (value := listed["numbers"].get(number["name"])) is not None
        and (listed["name"], listed["version"]) not in dropped
    )
    excess, version, value = max(points, default=(0.0, 0, 0.0))
    is_clear = excess > max(TURN_OF_RANGE * (high - low + excess), TURN_OF_VALUE * abs(value))
    return {"version": version, "value": value} if is_clear else None
