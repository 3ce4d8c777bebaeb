"""Curves: the numbers that jobs report in ``progress.json`` and ``result.json``, over their steps or over time. Pure.

A number is known by its place in the JSON value, such as ``train.loss``. It is drawn over the step that was reported
with it, or over time if there was none. `of_job` makes the curves of one job, `laid_over` puts those of several
together.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, NamedTuple

STEPS = ("step", "global_step", "iteration", "epoch", "turn", "done")  # the first of these that a job reports
TOTALS = frozenset({"of", "steps", "total", "epochs"})  # what goes with them
TIME, INDEX, JOB = "time", "index", "job"
WHOLE = "progress"  # the name of a value that is nothing but a number
MOST_NUMBERS = 100  # of one report
LONGEST_NAME = 200
GREATEST = 1e300
Point = tuple[float, float]


class Sample(NamedTuple):
    """What a job had reported at a time, in seconds: unix time, or since the job began."""

    at: float
    numbers: Mapping[str, float]


class Curve(NamedTuple):
    """One number of one job. `x`: TIME, INDEX, or the name of the number that it is drawn over."""

    name: str
    x: str
    points: list[Point]


class Line(NamedTuple):
    """Of one job, or with a point for each of these jobs."""

    jobs: list[str]
    points: list[Point]


class Chart(NamedTuple):
    """One number of several jobs. `x` may also be JOB: their order."""

    name: str
    x: str
    lines: list[Line]


def numbers_of(value: Any) -> dict[str, float]:
    """The numbers in a JSON value by their names. Those in lists are left out: see `lists_of`."""
    return dict(islice(_numbers("", value), MOST_NUMBERS))


def has_too_many(value: Any) -> bool:
    """Whether `numbers_of` leaves out numbers because of `MOST_NUMBERS`."""
    return next(islice(_numbers("", value), MOST_NUMBERS, None), None) is not None


def _numbers(name: str, value: Any) -> Iterator[tuple[str, float]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _numbers(f"{name}.{key}" if name else str(key), inner)
    elif _is_number(value) and len(name) <= LONGEST_NAME:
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
        elif all(isinstance(one, dict) for one in value):
            samples = [Sample(at, numbers_of(one)) for at, one in enumerate(value)]
            for curve in _curves(samples, None, otherwise=INDEX):
                yield curve._replace(name=f"{name}.{curve.name}" if name else curve.name)


def of_job(
    attempts: Sequence[Sequence[Sample]],
    reported: Any = None,
    result: Any = None,
    ended_at: float = 0.0,
    *,
    began_at: float = 0.0,
    over: str | None = None,
) -> list[Curve]:
    """The curves of one job. `attempts` have what each has reported, the oldest first; `reported` is the whole of what
    was reported last, and `result` what came of the job. Times are counted from `began_at`. `over`: the number, or
    TIME, to draw all others over."""
    samples = [Sample(round(at - began_at, 3), numbers) for at, numbers in _continued(attempts)]
    if numbers := numbers_of(result):
        step = _step(samples[-1]) if samples else None
        known = {step: samples[-1].numbers[step]} if step is not None else {}
        samples.append(Sample(round(ended_at - began_at, 3), {**known, **numbers}))
    curves = _curves(samples, over)
    if over is None:
        lists = {curve.name: curve for value in (reported, result) for curve in lists_of(value)}
        curves += [curve for name, curve in lists.items() if name not in {other.name for other in curves}]
    return curves


def _continued(attempts: Sequence[Sequence[Sample]]) -> list[Sample]:
    """One story of all attempts: what a later one did again takes the place of what had been done before."""
    story: list[Sample] = []
    for samples in attempts:
        first = next((sample for sample in samples if _step(sample) is not None), None)
        if first is not None:
            step = _step(first)
            assert step is not None
            while story and story[-1].numbers.get(step, -math.inf) >= first.numbers[step]:
                story.pop()
        story += samples
    return story


def _step(sample: Sample) -> str | None:
    return next((name for name in STEPS if name in sample.numbers), None)


def _curves(samples: Sequence[Sample], over: str | None, *, otherwise: str = TIME) -> list[Curve]:
    """A curve for each number. Of several values at the same place the newest counts."""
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
    """The curves of several jobs by number, those that say most first. Where each job has a single point, all of them
    are one line: over their steps if these differ, as those of a training loop, else job by job, as in a sweep."""
    charts: dict[tuple[str, str], list[Line]] = {}
    for job, curves in jobs.items():
        for curve in curves:
            charts.setdefault((curve.name, curve.x), []).append(Line([job], curve.points))
    return sorted((_joined(name, x, lines) for (name, x), lines in charts.items()), key=_says_little)


def _joined(name: str, x: str, lines: list[Line]) -> Chart:
    if len(lines) < 2 or any(len(line.points) != 1 for line in lines):
        return Chart(name, x, lines)
    if x == TIME or len({line.points[0][0] for line in lines}) < len(lines):
        x, lines = JOB, [Line(line.jobs, [(float(n), line.points[0][1])]) for n, line in enumerate(lines, 1)]
    lines = sorted(lines, key=lambda line: line.points[0])
    return Chart(name, x, [Line([line.jobs[0] for line in lines], [line.points[0] for line in lines])])


def _says_little(chart: Chart) -> tuple[bool, bool]:
    """What never changes comes last, and how far the jobs are before it."""
    changes = any(len({y for _, y in line.points}) > 1 for line in chart.lines)
    return not changes, chart.name in STEPS or chart.name in TOTALS


def thinned(points: list[Point], most: int) -> list[Point]:
    """At most so many of the points, evenly chosen, with the first and the last."""
    if len(points) <= most:
        return points
    return [points[round(at * (len(points) - 1) / (most - 1))] for at in range(most)]
