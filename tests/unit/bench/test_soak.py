"""How the soak test distinguishes stable figures from unexpected growth."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.soak_samples import Row, Samples
from tests.support.nodes import NodeProcess


@pytest.mark.parametrize(
    ("name", "first", "last", "meant", "level"),
    [
        ("state.db-wal", 17, 17.2, 0, True),
        ("state.db-wal", 17, 182, 0, False),
        ("state.db", 10, 19, 8, True),
        ("state.db", 10, 19, 1, False),
        ("journal", 6, 16, 0, True),  # within its allowance
        ("job folders", 0, 1, 0, True),  # negligible
        ("job folders", 20, 12, 0, True),
        ("node: resident MB", 80, 86, 0, True),
        ("node: resident MB", 80, 95, 0, False),
        ("node: descriptors", 40, 50, 0, False),
    ],
)
def test_a_figure_levels_off_or_grows(name: str, first: float, last: float, meant: float, level: bool) -> None:
    assert Row(name, "n1", first, last, last, meant).level is level


def test_rows_use_the_node_with_most_growth_and_the_steady_node_for_processes(tmp_path: Path) -> None:
    samples = Samples([NodeProcess(tmp_path)])
    for at in range(40):
        samples.figures["job folders", "n1"].append((at, 10))
        samples.figures["job folders", "n2"].append((at, 10 + at))
        samples.figures["node: threads", "n1"].append((at, at))  # this node is killed repeatedly
        samples.figures["node: threads", "n2"].append((at, 12))
    folders, threads = samples.rows(10, 40, {}, "n2")
    assert (folders.node, folders.first, folders.last, folders.largest) == ("n2", 29, 49, 49)
    assert (threads.node, threads.first, threads.last) == ("n2", 12, 12)
