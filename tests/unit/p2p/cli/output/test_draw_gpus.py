"""The GPU allocation timeline and the table of GPU hours."""

from __future__ import annotations

from typing import Any

from p2p.cli.output import gpu_timeline as draw_gpus
from p2p.cli.output import gpus as show_gpus
from p2p.cli.output.terminal import Table, aligned


def bar(job: str | None, began: float, ended: float, busy: float | None = 90) -> dict[str, Any]:
    told = {"name": "llama", "kind": "command", "group": "g", "user": "zoë", "jobs": 1 if job else 9}
    return {"job": job, "attempt": 1, **told, "began": began, "ended": ended, "hours": ended - began, "busy": busy}


def gpu(index: int, *bars: dict[str, Any], present: tuple[float, float] = (0, 40)) -> dict[str, Any]:
    return {"node": "n1", "index": index, "uuid": f"G{index}", "present": [[*present]], "bars": list(bars)}


def drawn(*gpus: dict[str, Any]) -> list[str]:
    data = {"since": 0, "until": 40, "gpus": list(gpus), "unreachable": ["n9"]}
    lines: list[str] = []
    for block in draw_gpus.timeline(data, 2 + 6 + 1 + 40):
        lines += aligned(block) if isinstance(block, Table) else [block]
    return lines


def test_busy_idle_free_and_absent_differ_without_colour() -> None:
    lines = drawn(
        gpu(0, bar("j1", 0, 20), bar("j2", 20, 30, busy=0)),
        gpu(1, bar("j1", 0, 20), bar("j2", 20, 30, busy=0)),
        gpu(2, bar(None, 10, 15), bar(None, 15, 20, busy=1), present=(5, 40)),
    )
    assert lines[1] == "n1 0-1   " + "A" * 20 + "b" * 10 + "·" * 10
    assert lines[2] == "n1 2     " + " " * 5 + "·" * 5 + "#" * 5 + "=" * 5 + "·" * 20
    assert any(line.startswith("A") and "j1" in line and "zoë" in line for line in lines)
    assert lines[-1] == "did not respond: n9"


def test_gpu_hours_show_idle_reservations_and_unallocated_time() -> None:
    rows = [
        {"of": "zoë", "allocated_hours": 1_344.0, "busy_hours": 13.0, "measured_hours": 1_300.0},
        {"of": None, "allocated_hours": 2.0, "busy_hours": 0.0, "measured_hours": 0.0},
    ]
    data = {"by": "user", "since": 0, "until": 7 * 86_400, "present_hours": 2_000.0, "rows": rows, "unreachable": []}
    head, table = show_gpus.hours(data)
    assert head == "GPU hours by user in the last 7 days"
    assert isinstance(table, Table)
    assert [*table.rows] == [
        ["zoë", "1,344", "13.4", "1%"],
        ["not known", "2.0", "-", "-"],
        ["(no job)", "654", "-", "-"],
    ]
