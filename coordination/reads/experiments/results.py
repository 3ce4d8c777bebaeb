"""Combines runs (`coordination.reads.experiments.runs`) into a sorted table. Pure."""

from __future__ import annotations

import difflib
import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from operator import itemgetter
from typing import Annotated, Any, Literal, NamedTuple

from typing_extensions import TypedDict

from coordination.errors import InvalidInput
from coordination.jobs.experiments.direction import by_name
from coordination.jobs.experiments.objective import Objective
from coordination.jobs.experiments.result_rows import NUMBER, UNFINISHED, parse_sort
from coordination.jobs.states import JobState
from coordination.reads.experiments import choice
from coordination.reads.experiments.curves import STEPS, TOTALS
from coordination.reads.experiments.runs import Run
from coordination.responses import says

MOST_SUMMARIES = 1_000_000  # runs times metrics, which bounds the memory of one request
MOST_NAMED = 30
FIELDS = {"duration": "duration_seconds", "gpu_hours": "gpu_hours", "state": "state", "name": "name"}
HELD_OUT = re.compile(r"(?<![a-z])(val|valid|validation|eval|test|dev)(?![a-z])")
Kind = Literal["metric", "param", "field"]
Value = Literal["min", "max", "last"]
_BOOKKEEPING = re.compile(r"runtime|per_second|flos|hp_metric")


class ResultMetric(TypedDict):
    """A metric that at least one run has."""

    name: str
    included: Annotated[bool, says("whether `runs` has its values; see `metrics` and `most_metrics`")]
    changes: Annotated[bool, says("whether it is included, and a run has reported different values")]
    higher_is_better: Annotated[bool, says("a guess from the name, as for `accuracy`")]
    best: Annotated[Literal["min", "max"], says("the value to show as the best: as in `sort`, or else as guessed")]


class ResultOrder(TypedDict):
    """The meaning of the request's `sort`."""

    kind: Kind
    name: str
    value: Annotated[Value | None, says("which value of a metric counts")]
    descending: bool
    rises: Annotated[bool, says("whether the curves of the metric suggest that higher is better")]


class ResultPage(TypedDict):
    runs: list[Run]
    total: Annotated[int, says("number of runs, without the deleted ones")]
    counts: Annotated[dict[str, int], says("number of runs by state")]
    stopped_early: Annotated[int, says("number of completed runs that were stopped early")]
    gpu_hours: float
    params: Annotated[list[str], says("names of all parameters")]
    common_params: Annotated[dict[str, Any], says("parameters with the same value in all runs, if there are several")]
    metrics: Annotated[list[ResultMetric], says("all metrics: the one to sort by, then validation metrics and losses")]
    sort: ResultOrder | None
    best: Annotated[Run | None, says("the best completed run, if `sort` is a metric")]
    best_note: Annotated[str | None, says("which run is the best by its last value, if that is another")]
    passed_over: Annotated[int, says("number of diverged or stopped runs that `best` ignores; see `warnings`")]
    warnings: Annotated[list[str], says("ties, incomplete values and other doubts about the table and `best`")]


class ResultSorting(NamedTuple):
    """What to sort by. `value` says which value of a metric counts."""

    kind: Kind
    name: str
    value: Value | None
    descending: bool

    def of(self, run: Run) -> Any:
        """The run's value, or None."""
        if self.value is not None:
            return metric.get(self.value) if (metric := run["metrics"].get(self.name)) else None
        return run["params"].get(self.name) if self.kind == "param" else run.get(FIELDS[self.name])

    def shown(self, runs: Iterable[Run]) -> ResultOrder:
        rises = bool(self.value) and choice.rises(self.name, runs)
        return {
            "kind": self.kind,
            "name": self.name,
            "value": self.value,
            "descending": self.descending,
            "rises": rises,
        }


class ResultCollector:
    """Collects runs. It keeps the values of the `metrics` that are named, or of the `most_metrics` most informative
    ones, or of all. The metric to sort by is always kept."""

    def __init__(self, sort: str | None, *, desc: bool, metrics: Sequence[str], most_metrics: int | None) -> None:
        """Raises InvalidInput."""
        self._sort: tuple[str, Value | None] | None = None
        self._has_direction = desc
        if sort is not None:
            name, direction, last = parse_sort(sort)
            self._sort, desc = (name, "last" if last else direction), desc or direction == "max"
            self._has_direction |= direction is not None
        self._desc, self._named, self._most = desc, metrics, most_metrics
        self._runs: list[Run] = []
        self._ranks: dict[str, tuple[int, list[Any], str]] = {}  # of all metrics
        self._summaries = 0

    def add(self, runs: Iterable[Run]) -> None:
        """Raises InvalidInput if the table becomes too large."""
        runs = list(runs)
        for name in set().union(*(run["metrics"] for run in runs)) - self._ranks.keys():
            self._ranks[name] = self._rank(name), _natural(name), name
        self._summaries += _keep(runs, self._included())
        if self._summaries > MOST_SUMMARIES:
            raise InvalidInput("metrics", f"the runs have more than {MOST_SUMMARIES:,} metrics in all; choose some")
        self._runs += runs

    def _rank(self, name: str) -> int:
        if self._sort is not None and name == self._sort[0]:
            return -2
        if self._named:
            return self._named.index(name) if name in self._named else len(self._named)
        lower = name.lower()
        if name in STEPS or name in TOTALS or _BOOKKEEPING.search(lower):
            return 3
        return 0 if HELD_OUT.search(lower) else 1 if by_name(name) else 2

    def _metrics(self) -> list[str]:
        return [name for *_, name in sorted(self._ranks.values())]

    def _included(self) -> list[str]:
        names = self._metrics()
        if self._named:
            names = [name for name in names if self._ranks[name][0] < len(self._named)]
        return names[: self._most]

    def page(self, offset: int, limit: int | None) -> ResultPage:
        """The response of ``GET /results``. Raises InvalidInput for a name that no run has."""
        runs, metrics, included = self._runs, self._metrics(), self._included()
        _keep(runs, included)  # a later run may have had a more informative metric
        params = list(dict.fromkeys(name for run in runs for name in run["params"]))
        states = Counter[str](run["state"] for run in runs)
        is_early = not metrics and any(states[state] for state in UNFINISHED)  # a metric may still appear
        for name in () if is_early else self._named:
            if name not in metrics:
                raise _unknown("metrics", name, metrics=metrics)
        order = None if self._sort is None else _order(*self._sort, self._desc, params, metrics, is_early=is_early)
        runs = runs if order is None else in_order(runs, order)
        changing = {
            name
            for run in runs
            for name, summary in run["metrics"].items()
            if not summary["min"] == summary["max"] == summary["last"]
        }
        best, warnings = self._best(order, included)
        if is_early and order and order.value:
            warnings.append(f"no run has reported {order.name} yet")
        return {
            "runs": runs[offset:][:limit],
            "total": len(runs),
            "counts": {state.value: states[state] for state in JobState if states[state]},
            "stopped_early": sum(run["stopped_early"] for run in runs),
            "gpu_hours": round(sum(run["gpu_hours"] for run in runs), 6),
            "params": params,
            "common_params": _common_params(runs),
            "metrics": [_described(name, order, included, changing) for name in metrics],
            "sort": order.shown(runs) if order else None,
            "best": best.run if best else None,
            "best_note": best.note if best else None,
            "passed_over": best.passed_over if best else 0,
            "warnings": warnings,
        }

    def _best(
        self, order: ResultSorting | None, included: Sequence[str]
    ) -> tuple[choice.BestRunChoice | None, list[str]]:
        """The best completed run if the table is sorted by a metric, and the warnings about the metrics."""
        runs = self._runs
        if order is None or order.value is None:
            return None, choice.incomplete(runs, included)
        goal = Objective.of_sort(order.name, order.value, order.descending)
        best = choice.choose(goal, runs)
        warnings = [] if self._has_direction else choice.about_direction(goal, runs)
        if best is not None:
            warnings += best.warnings
            completed = sum(run["state"] == "completed" for run in runs)
            if best.unscored:
                warnings.append(f"no value of {goal.metric} in {best.unscored:,} of {completed:,} completed runs")
            runs = [run for run in runs if run["state"] != "completed" or not _is_incomplete(run, goal.metric)]
        return best, warnings + choice.incomplete(runs, included)


def _is_incomplete(run: Run, metric: str) -> bool:
    return "incomplete" in run["metrics"].get(metric, ())


def _keep(runs: Iterable[Run], names: Iterable[str]) -> int:
    """Deletes the other metrics of the runs, and returns how many are left."""
    kept, left = set(names), 0
    for run in runs:
        if not run["metrics"].keys() <= kept:
            run["metrics"] = {name: summary for name, summary in run["metrics"].items() if name in kept}
        left += len(run["metrics"])
    return left


def _order(
    name: str, value: Value | None, desc: bool, params: Collection[str], metrics: Collection[str], *, is_early: bool
) -> ResultSorting:
    """A plain name is a parameter, else a metric, else a field. ``params.NAME``, ``NAME:min`` and ``run.NAME`` choose
    among these."""
    if value is None and name in params:
        return ResultSorting("param", name, None, desc)
    if name not in metrics and value is None:
        if (param := name.removeprefix("params.")) in params:
            return ResultSorting("param", param, None, desc)
        if (field := name.removeprefix("run.").removesuffix("_seconds")) in FIELDS:
            return ResultSorting("field", field, None, desc)
    if name not in metrics and not is_early:
        if value is not None:
            raise _unknown("sort", name, metrics=metrics)
        raise _unknown("sort", name, metrics=metrics, parameters=params, fields=FIELDS)
    return ResultSorting("metric", name, value or ("max" if desc else "min"), desc)


def _unknown(field: str, name: str, **known: Collection[str]) -> InvalidInput:
    def listed(names: Collection[str]) -> str:
        more = f" and {len(names) - MOST_NAMED:,} more" if len(names) > MOST_NAMED else ""
        return ", ".join(list(names)[:MOST_NAMED]) + more or "none"

    names = [metric for some in known.values() for metric in some]
    near = "".join(f" (did you mean {match}?)" for match in difflib.get_close_matches(name[:200], names, 1))
    lists = "; ".join(f"{kind}: {listed(some)}" for kind, some in known.items())
    what = "metric or parameter" if len(known) > 1 else "metric"
    return InvalidInput(field, f"no run has a {what} {name[:80]!r}{near}; {lists}")


def in_order(runs: Sequence[Run], order: ResultSorting) -> list[Run]:
    """Numbers come first, then text, then runs without a value, in both directions. Equal runs keep their order."""
    numbers: list[tuple[Any, Run]] = []
    texts: list[tuple[Any, Run]] = []
    missing = []
    for run in runs:
        value = order.of(run)
        if value is None:
            missing.append(run)
        elif type(value) in (int, float) or NUMBER.fullmatch(str(value)):
            numbers.append((float(value), run))
        else:
            texts.append((_natural(str(value)), run))
    return [
        run for some in (numbers, texts) for _, run in sorted(some, key=itemgetter(0), reverse=order.descending)
    ] + missing


def _natural(text: str) -> list[Any]:
    """A key by which ``resnet18`` comes before ``resnet101``."""
    return [float(part) if n % 2 else part for n, part in enumerate(re.split(r"([0-9]+)", text.casefold()))]


def _common_params(runs: Sequence[Run]) -> dict[str, Any]:
    first = runs[0]["params"] if len(runs) > 1 else {}
    return {name: value for name, value in first.items() if all(run["params"].get(name) == value for run in runs)}


def _described(
    name: str, order: ResultSorting | None, included: Collection[str], changing: Collection[str]
) -> ResultMetric:
    is_higher = by_name(name) == "max"
    sorted_by = order.value if order is not None and order.name == name else None
    return {
        "name": name,
        "included": name in included,
        "changes": name in changing,
        "higher_is_better": is_higher,
        "best": sorted_by if sorted_by in ("min", "max") else "max" if is_higher else "min",
    }
