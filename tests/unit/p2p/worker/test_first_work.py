"""When an attempt began to work, and how fast it is, judged by its output and its metrics."""

from __future__ import annotations

import pytest

from p2p.worker.reports.pace import ReportRate
from p2p.worker.to_leader.attempt_notes import FirstWork


@pytest.mark.parametrize(
    ("outputs", "began"),
    [
        ([8.5, 9, 9.5, 10], 8),
        ([0.5, 1, 20.5, 21, 21.5, 22], 20),
        ([320, 620, 920, 1220], 20),
        ([30, 50], 10),
        ([100], None),
        ([3000, 3001, 3002, 3003], None),
    ],
    ids=["steps", "a banner first", "epochs", "two lines", "only a result", "a long silent phase"],
)
def test_work_begins_one_interval_before_the_first_steady_output(outputs: list[float], began: float | None) -> None:
    first = FirstWork(0)
    for at in outputs:
        first.note_output(at)
    if not first.is_settled:
        first.give_up()
    assert first.at == began


def test_pace_leaves_out_the_start_up_and_a_final_hang() -> None:
    pace = ReportRate()
    for now in range(0, 400, 5):
        pace.note({"loss": 500 + 3 * min(max(now - 100, 0), 200), "val": now // 100}, now)
    assert pace.per_second() == {"loss": 3}
