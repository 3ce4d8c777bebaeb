"""The output of `p2pctl nodes gpus`."""

from __future__ import annotations

from typing import Any

from p2p.cli.output import gpus as show_gpus
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table

NOW = 1_000_000.0


def gpu(node: str, index: int, *, job: str = "", since: float = NOW, state: str = "", **changes: Any) -> dict[str, Any]:
    held = {"id": job, "attempt": 1, "name": f"the job {job}", "kind": "command", "group": "g", "user": "zoë"}
    return {
        "node": node,
        "index": index,
        "uuid": f"{node}-{index}",
        "model": "NVIDIA H100 80GB HBM3",
        "memory_mb": 81_920,
        "used_mb": 40_960,
        "utilization": 90.0,
        "state": state or ("allocated" if job else "free"),
        "why": None,
        "jobs": [{**held, "share": 1.0, "since": since}] if job else [],
        "strangers": [],
        "occupants": [],
        **changes,
    }


def shown(
    *gpus: dict[str, Any], room: int = 200, by_node: bool = False, unreachable: list[str] | None = None
) -> list[str]:
    totals = {"all": len(gpus), "allocated": 0, "free": 1, "stranger": 0, "unhealthy": 0, "unknown": 0}
    data = {"gpus": list(gpus), "totals": totals, "unreachable": unreachable or []}
    lines: list[str] = []
    for block in show_gpus.held(data, NOW, by_node=by_node):
        lines += terminal.aligned(block, room=room) if isinstance(block, Table) else [block]
    return lines


def test_longest_allocation_comes_first_and_equal_gpus_share_a_line() -> None:
    box = [gpu("n1", index, job="new", since=NOW - 60) for index in (0, 1, 2, 6)]
    _, _, *rows = shown(*box, gpu("n1", 3), gpu("n2", 0, job="old", since=NOW - 7_200 * 13))
    assert [row.split()[:5] for row in rows] == [
        ["n2", "0", "26", "h", "90%"],
        ["n1", "0-2,6", "60", "s", "90%"],
        ["n1", "3", "-", "90%", "40/80G"],
    ]
    _, _, *rows = shown(*box, gpu("n2", 0, job="old", since=NOW - 86_400), by_node=True)
    assert [row.split()[0] for row in rows] == ["n1", "n2"]


def test_80_columns_keep_the_user_and_the_full_job_id() -> None:
    lines = shown(gpu("gpu-box-17a", 0, job="1macvj8znh59b8gkfn78v"), room=80)
    assert max(map(len, lines)) <= 80
    assert "1macvj8znh59b8gkfn78v" in lines[2]
    assert "zoë" in lines[2]


def test_foreign_processes_unhealthy_gpus_and_unreachable_nodes_are_named() -> None:
    stranger = {"pid": 7, "name": "jupyter", "memory_mb": 61_440}
    lines = shown(
        gpu("n1", 0, state="stranger", strangers=[stranger, {"pid": 8, "name": "Xorg", "memory_mb": 100}]),
        gpu("n1", 1, state="unhealthy", why="Xid 79: it has fallen off the bus"),
        gpu("n1", 2, job="a", utilization=0.0, strangers=[stranger]),
        gpu("n1", 3, job="a", utilization=99.0),
        unreachable=["n7"],
    )
    text = "\n".join(lines)
    assert "jupyter, pid 7 holds 60G" in text
    assert "Xorg" not in text
    assert "Xid 79: it has fallen off the bus" in text
    assert lines[-1] == "did not respond: n7"
    assert "0%" in lines[2], "an idle GPU is not hidden by a busy one on its line"


def test_a_wide_gap_between_gpus_of_a_line_is_shown() -> None:
    lines = shown(gpu("n1", 0, job="a", utilization=0.0), gpu("n1", 1, job="a", utilization=99.0))
    assert "0-99%" in lines[2]
