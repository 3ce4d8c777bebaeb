"""Interpreting the progress that jobs report."""

from __future__ import annotations

from typing import Any

import pytest

from coordination.reads.progress import ProgressReport, how_far, seconds_left


@pytest.mark.parametrize(
    ("reported", "share", "says"),
    [
        (0.25, 0.25, "25%"),
        ({"fraction": 1}, 1, "100%"),
        ({"percent": 40, "loss": 3}, 0.4, "40%"),
        ({"step": 1635, "total": 4000}, 1635 / 4000, "step 1635 of 4000"),
        ({"step": 1635000, "of": 4000000.0}, 1635 / 4000, "step 1635000 of 4000000"),
        ({"done": 3, "total": 4}, 0.75, "3 of 4 done"),
        ({"epoch": 1.5, "epochs": 3}, 0.5, "epoch 1.5 of 3"),
    ],
)
def test_fraction_percent_or_step_count_gives_the_progress(reported: Any, share: float, says: str) -> None:
    assert how_far(reported) == (share, says)


@pytest.mark.parametrize(
    "reported",
    [None, True, 3, "half", [0.5], {}, {"step": 5}, {"step": 5, "total": 4}, {"step": -1, "of": 4}, float("nan")],
)
def test_other_reports_give_no_progress(reported: Any) -> None:
    assert how_far(reported) is None


def test_time_left_follows_from_the_pace_since_the_first_report() -> None:
    resumed = ProgressReport(1_000, 0.5)
    assert seconds_left(resumed, ProgressReport(11_000, 0.6), 11_000) == pytest.approx(40)
    assert seconds_left(resumed, ProgressReport(11_000, 0.6), 21_000) == pytest.approx(30)
    assert seconds_left(resumed, resumed, 9_000) is None, "no progress yet"
    assert seconds_left(resumed, ProgressReport(11_000, 0.6), 99_000) is None, "the estimate has passed"
