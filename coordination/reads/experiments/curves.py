"""Curves of the numbers that jobs report while they run, and in ``result.json``. Pure.

A number is named by its path in the JSON value, such as ``train.loss``. It is plotted against the step that was
reported with it, or otherwise against time. `of_job` builds the curves of one job, and `laid_over` overlays several
jobs.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, NamedTuple

from coordination.jobs.experiments.number_text import with_numbers

STEPS = ("step", "global_step", "iteration", "epoch", "turn", "done")  # the first of these that a job reports
TOTALS = frozenset({"of", "steps", "total", "epochs"})  # the totals that accompany a step
TIME, INDEX, JOB = "time", "index", "job"
WHOLE = "progress"  # the name of a report that is a bare number
MOST_NUMBERS = 100  # of one report
LONGEST_NAME = 200
GREATEST = 1e300
Point = tuple[float, float]


class ReportedSample(NamedTuple):
    """The numbers that a job reported at one time, in unix seconds or seconds since the job started."""

    at: float
    numbers: Mapping[str, float]


class Curve(NamedTuple):
    """One metric of one job. `x` is TIME, INDEX, or the name of the metric on the x axis."""

    name: str
    x: str
    points: list[Point]


class CurveLine(NamedTuple):
    """The curve of one job, or a line with one point for each of several jobs."""

    jobs: list[str]
    points: list[Point]


class Chart(NamedTuple):
    """One metric of several jobs. `x` may also be JOB, which is the position of each job."""

    name: str
    x: str
    lines: list[CurveLine]


def numbers_of(value: Any, *, finite: bool = True, most: int | None = MOST_NUMBERS) -> dict[str, float]:
    """The numbers in a JSON value, by name. For numbers in lists, see `lists_of`."""
    return dict(islice(_numbers("", value, finite), most))


def has_too_many(value: Any) -> bool:
    """Whether `numbers_of` leaves out numbers because of `MOST_NUMBERS`."""
    return next(islice(_numbers("", value), MOST_NUMBERS, None), None) is not None


def _numbers(name: str, value: Any, finite: bool = True) -> Iterator[tuple[str, float]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _numbers(f"{name}.{key}" if name else str(key), inner, finite)
    elif (_is_number(value) or (not finite and isinstance(value, float))) and len(name) <= LONGEST_NAME:
        yield name or WHOLE, value


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and -GREATEST < value < GREATEST


def lists_of(value: Any) -> list[Curve]:
    """The lists in a JSON value as curves: lists of numbers, and of objects that have some."""
    return list(islice(_lists("", value), MOST_NUMBERS))


def _lists(name: str, value: Any) -> Iterator[Curve]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _lists(f"{name}.{key}" if name else str(key), inner)
    elif isinstance(value, list) and len(value) > 1 and len(name) <= LONGEST_NAME:
        if all(map(_is_number, value)):
            yield Curve(name or WHOLE, INDEX, [(float(at), number) for at, number in enumerate(value)])
        elif all(isinstance(element, dict) for element in value):
            samples = [ReportedSample(at, numbers_of(element)) for at, element in enumerate(value)]
            for curve in _curves(samples, None, otherwise=INDEX):
                yield curve._replace(name=f"{name}.{curve.name}" if name else curve.name)


def of_job(
    attempts: Sequence[Sequence[ReportedSample]],
    reported: Any = None,
    result: Any = None,
    ended_at: float = 0.0,
    *,
    began_at: float = 0.0,
    over: str | None = None,
) -> list[Curve]:
    """The curves of one job. `attempts` has the samples of each attempt, oldest first, and `reported` is the last full
    report. Times are relative to `began_at`. `over` is the metric for the x axis, or TIME."""
    samples = [ReportedSample(round(at - began_at, 3), numbers) for at, numbers in _continued(attempts)]
    if numbers := numbers_of(with_numbers(result)):
        step = _step(samples[-1]) if samples else None
        known = {step: samples[-1].numbers[step]} if step is not None else {}
        samples.append(ReportedSample(round(ended_at - began_at, 3), {**known, **numbers}))
    curves = _curves(samples, over)
    if over is None:
        lists = {curve.name: curve for value in (reported, result) for curve in lists_of(value)}
        curves += [curve for name, curve in lists.items() if name not in {other.name for other in curves}]
    return curves


def _continued(attempts: Sequence[Sequence[ReportedSample]]) -> list[ReportedSample]:
    """Concatenates the samples of all attempts. Steps that a later attempt repeats replace the earlier ones. Metrics
    from different sources count their steps differently, so each metric is replaced from its own first step."""
    story: list[ReportedSample] = []
    for samples in attempts:
        starts: dict[tuple[str, str], float] = {}  # by the name of the step and of the metric
        for sample in samples if story else ():
            for name in sample.numbers if (step := _step(sample)) is not None else ():
                starts.setdefault((str(step), name), sample.numbers[str(step)])
        story = [*(sample for sample in story if not _is_repeated(sample, starts)), *samples]
    return story


def _is_repeated(sample: ReportedSample, starts: Mapping[tuple[str, str], float]) -> bool:
    if (step := _step(sample)) is None:
        return False
    known = [starts[step, name] for name in sample.numbers if name != step and (step, name) in starts]
    return sample.numbers[step] >= max(known, default=starts.get((step, step), math.inf))


def continues(earlier: Sequence[Sequence[ReportedSample]], later: Sequence[Sequence[ReportedSample]]) -> bool:
    """Whether the later attempts repeat or directly follow the last steps of the earlier ones. Any further samples of
    the earlier attempts would then be replaced. This is a guess, because steps may be irregular."""
    before, after = _by_metric(earlier), _by_metric(later)
    if not after or before.keys() - after.keys():
        return False
    follows = []
    for (name, x), points in after.items():
        if (name, x) not in before and len(points) == 1:  # such as a final score
            continue
        last = before[name, x][-1][0] if (name, x) in before else 0
        interval = points[1][0] - points[0][0] if len(points) > 1 else 1
        follows.append(x != TIME and points[0][0] - last <= interval)
    return bool(follows) and all(follows)


def _by_metric(attempts: Sequence[Sequence[ReportedSample]]) -> dict[tuple[str, str], list[Point]]:
    return {(name, x): points for name, x, points in _curves(_continued(attempts), None) if name not in STEPS}


def step_name(names: Collection[str]) -> str | None:
    """The one of these names that counts the steps."""
    return next((name for name in STEPS if name in names), None)


def _step(sample: ReportedSample) -> str | None:
    return step_name(sample.numbers)


def _curves(samples: Sequence[ReportedSample], over: str | None, *, otherwise: str = TIME) -> list[Curve]:
    """One curve per metric. If several values have the same x, the newest is used."""
    points: dict[tuple[str, str], dict[float, float]] = {}
    for sample in samples:
        x = _step(sample) if over is None else over
        if x not in (None, TIME) and x not in sample.numbers:
            continue
        for name, number in sample.numbers.items():
            over_time = x in (None, TIME, name)
            at = sample.at if over_time else sample.numbers[str(x)]
            points.setdefault((name, otherwise if over_time else str(x)), {})[at] = number
    stepped = {name for name, x in points if x != otherwise}
    return [
        Curve(name, x, sorted(found.items()))
        for (name, x), found in points.items()
        if x != otherwise or name not in stepped  # a few may have come before the first step
    ]


def laid_over(jobs: Mapping[str, Sequence[Curve]]) -> list[Chart]:
    """Groups the curves of several jobs into charts, the most informative first. If each job has a single point, they
    form one line: by step if the steps differ (a training loop), and otherwise by job (a sweep)."""
    charts: dict[tuple[str, str], list[CurveLine]] = {}
    for job, curves in jobs.items():
        for curve in curves:
            charts.setdefault((curve.name, curve.x), []).append(CurveLine([job], curve.points))
    return sorted((_joined(name, x, lines) for (name, x), lines in charts.items()), key=_says_little)


def _joined(name: str, x: str, lines: list[CurveLine]) -> Chart:
    if len(lines) < 2 or any(len(line.points) != 1 for line in lines):
        return Chart(name, x, lines)
    if x == TIME or len({line.points[0][0] for line in lines}) < len(lines):
        x, lines = JOB, [CurveLine(line.jobs, [(float(n), line.points[0][1])]) for n, line in enumerate(lines, 1)]
    lines = sorted(lines, key=lambda line: line.points[0])
    return Chart(name, x, [CurveLine([line.jobs[0] for line in lines], [line.points[0] for line in lines])])


def _says_little(chart: Chart) -> tuple[bool, bool]:
    """Sorts constant metrics last, and step counters just before them."""
    changes = any(len({y for _, y in line.points}) > 1 for line in chart.lines)
    return not changes, chart.name in STEPS or chart.name in TOTALS


def thinned(points: list[Point], most: int) -> list[Point]:
    """Up to `most` evenly spaced points, including the first and the last, and the lowest and the highest."""
    if len(points) <= most:
        return points
    spacing = (len(points) - 1) / (most - 1)
    chosen = [round(at * spacing) for at in range(most)]
    taken = {0, most - 1}
    for extreme in (min, max):
        at = extreme(range(len(points)), key=lambda at: points[at][1])
        free = [place for place in range(most) if place not in taken]
        if at in chosen:
            taken.add(chosen.index(at))
        elif free:
            taken.add(place := min(free, key=lambda place: abs(chosen[place] - at)))
            chosen[place] = at
    return [points[at] for at in sorted(chosen)]
