"""``p2pctl nodes gpus --usage`` with the cost of pools."""

from __future__ import annotations

from types import SimpleNamespace

from p2p.features.pools.commands.gpus import _usage, cost_table
from p2p.system.errors import CommandFailed


def amount(cost: float) -> dict:
    return {"cost": cost, "node_hours": cost / 2, "gpu_hours": cost * 2}


PERIOD = {"since": 0, "until": 7 * 86_400}
HOURS = {**PERIOD, "by": "user", "rows": [], "present_hours": 0}
REPORT = {**PERIOD, "omitted": 0, "others": amount(0), "total": amount(1_006), "warnings": []}
REPORT["idle"] = [{"pool": "a", **amount(2)}, {"pool": "b", **amount(4)}]


def test_row_of_a_pool_includes_its_idle_time_and_a_pool_without_jobs_has_one() -> None:
    _, table = cost_table({**REPORT, "by": "pool", "rows": [{"of": "b", **amount(1_000)}]})
    assert table.rows == [
        ["b", "1,004.00", "502.00", "2,008.00", "4.00", "8.00"],
        ["a", "2.00", "1.00", "4.00", "2.00", "4.00"],
        ["total", "1,006.00", "503.00", "2,012.00", "6.00", "12.00"],
    ]


def test_omitted_rows_idle_time_and_warnings_are_shown() -> None:
    rest = {"omitted": 3, "others": amount(100), "warnings": ["some are missing"]}
    _, table, warning = cost_table({**REPORT, "by": "user", "rows": [{"of": None, **amount(900)}], **rest})
    assert [row[:2] for row in table.rows] == [
        ["not known", "900.00"],
        ["(3 more)", "100.00"],
        ["(idle)", "6.00"],
        ["total", "1,006.00"],
    ]
    assert warning == "warning: some are missing"


def test_gpu_hours_are_shown_without_a_leader() -> None:
    def get(path: str) -> dict:
        if path.startswith("/costs"):
            raise CommandFailed("why", status=503)
        return HOURS

    answer = _usage(SimpleNamespace(get=get), "user", 7, 50)
    assert (answer.data, answer.shown[1:]) == (
        {**HOURS, "costs": None},
        ["warning: the cost of pools is not shown: why"],
    )
