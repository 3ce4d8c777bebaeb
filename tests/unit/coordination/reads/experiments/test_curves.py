"""Which reported numbers become curves, their x axes, and how the curves of several jobs are combined."""

from __future__ import annotations

from typing import Any

import pytest

from coordination.reads.experiments.curves import (
    Chart,
    Curve,
    CurveLine,
    ReportedSample,
    laid_over,
    numbers_of,
    of_job,
    thinned,
)


@pytest.mark.parametrize(
    ("value", "numbers"),
    [
        (0.25, {"progress": 0.25}),
        ({"loss": 1, "train": {"loss": 0.5, "lr": 1e-3}}, {"loss": 1, "train.loss": 0.5, "train.lr": 1e-3}),
        ({"ok": True, "phase": "3", "gone": None, "all": [1, 2], "huge": 10**400}, {}),
        ("text", {}),
        ({str(n): n for n in range(1_000)}, {str(n): n for n in range(100)}),
    ],
)
def test_numbers_are_named_by_their_path(value: Any, numbers: dict[str, float]) -> None:
    assert numbers_of(value) == numbers


def reported(*values: dict[str, float], begin: float = 1_000.0) -> list[ReportedSample]:
    return [ReportedSample(begin + 5 * n, value) for n, value in enumerate(values)]


def test_number_is_plotted_against_the_step_reported_with_it() -> None:
    samples = reported({"loading": 0.5}, {"epoch": 1, "step": 10, "loss": 3}, {"epoch": 1, "step": 20, "loss": 2})
    assert of_job([samples]) == [
        Curve("loading", "time", [(1000.0, 0.5)]),
        Curve("epoch", "step", [(10, 1), (20, 1)]),
        Curve("step", "time", [(1005.0, 10), (1010.0, 20)]),
        Curve("loss", "step", [(10, 3), (20, 2)]),
    ]
    assert of_job([samples], over="epoch")[-1] == Curve("loss", "epoch", [(1, 2)])  # the newest value of an epoch
    assert of_job([samples], over="time")[-1] == Curve("loss", "time", [(1005.0, 3), (1010.0, 2)])


def test_steps_repeated_by_a_later_attempt_replace_the_earlier_values() -> None:
    first = reported(*({"step": n, "loss": n} for n in (1, 2, 3, 4)))
    second = reported({"loading": 1}, *({"step": n, "loss": -n} for n in (3, 4, 5)), begin=2_000.0)
    curves = {curve.name: curve.points for curve in of_job([first, second])}
    assert curves["loss"] == [(1, 1), (2, 2), (3, -3), (4, -4), (5, -5)]
    assert [at for at, _ in curves["step"]] == [1_000.0, 1_005.0, 2_005.0, 2_010.0, 2_015.0]


def test_the_result_is_the_last_point() -> None:
    curves = {
        c.name: c for c in of_job([reported({"step": 1, "loss": 3})], None, {"loss": 1, "accuracy": 0.5}, 2_000.0)
    }
    assert curves["loss"] == Curve("loss", "step", [(1, 1)])
    assert curves["accuracy"] == Curve("accuracy", "step", [(1, 0.5)])
    [alone] = of_job([], None, {"accuracy": 0.5}, 2_000.0)
    assert alone == Curve("accuracy", "time", [(2_000.0, 0.5)])


def test_a_list_is_a_curve_of_its_own() -> None:
    result = {"losses": [3, 2, 1], "ratings": [{"turn": 5, "elo": 0}, {"turn": 9, "elo": 80}], "words": ["a", "b"]}
    assert of_job([], {"losses": [3, 2]}, result) == [
        Curve("losses", "index", [(0.0, 3), (1.0, 2), (2.0, 1)]),
        Curve("ratings.turn", "index", [(0, 5), (1, 9)]),
        Curve("ratings.elo", "turn", [(5, 0), (9, 80)]),
    ]


def test_curves_of_jobs_are_overlaid_by_name_and_most_informative_first() -> None:
    a = [Curve("steps", "step", [(1, 9), (2, 9)]), Curve("loss", "step", [(1, 3), (2, 2)])]
    b = [Curve("loss", "step", [(1, 4)])]
    assert laid_over({"a": a, "b": b}) == [
        Chart("loss", "step", [CurveLine(["a"], [(1, 3), (2, 2)]), CurveLine(["b"], [(1, 4)])]),
        Chart("steps", "step", [CurveLine(["a"], [(1, 9), (2, 9)])]),
    ]


def test_jobs_with_a_single_value_each_make_one_line() -> None:
    turns = {"b": [Curve("elo", "turn", [(2, 80)])], "a": [Curve("elo", "turn", [(1, 0)])]}
    assert laid_over(turns) == [Chart("elo", "turn", [CurveLine(["a", "b"], [(1, 0), (2, 80)])])]
    sweep = {"b": [Curve("loss", "step", [(100, 3)])], "a": [Curve("loss", "step", [(100, 2)])]}
    assert laid_over(sweep) == [Chart("loss", "job", [CurveLine(["b", "a"], [(1.0, 3), (2.0, 2)])])]


def test_thinning_keeps_the_first_and_last_points() -> None:
    points = [(float(n), float(n)) for n in range(1_000)]
    few = thinned(points, 50)
    assert (len(few), few[0], few[-1]) == (50, points[0], points[-1])
    assert thinned(few, 50) == few
