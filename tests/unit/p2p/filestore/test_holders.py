"""How nodes report their files, and how the leader tracks the holders of each tree."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from coordination.errors import Refused
from coordination.leader.files.holders import FileHolders, FilesReport
from p2p.filestore.reporting import report_schedule
from p2p.filestore.reporting.report_schedule import ReportSchedule
from p2p.loops import file_report
from p2p.loops.file_report import FileReportLoop

A, B, C, D = "a", "b", "c", "d"


class Node:
    """Node n1, with a leader that receives its reports unless `drops_reports` is set."""

    unreported_space = None

    def __init__(self) -> None:
        self.trees: list[str] = []
        self.holders, self.drops_reports, self.report_count = FileHolders(), False, 0
        self.leader = self
        self.store, self.taken, self.listings, self.size, self.now = self, set(), 0, 1, 0.0
        self.led = SimpleNamespace(leader=SimpleNamespace(node="n2", term=1))
        self.cache_reports = SimpleNamespace(send=lambda: asyncio.sleep(0))
        self.space = SimpleNamespace(look=lambda is_new_leader: asyncio.sleep(0))
        self.reports = ReportSchedule(self, lambda: self.now)
        self.loop = FileReportLoop(self, self.led, "n1")  # type: ignore[arg-type]

    def take_changes(self):
        before, self.taken = self.taken, set(self.trees)
        return list(self.taken - before), list(before - self.taken)

    def roots(self):
        self.listings += 1
        return list(self.trees)

    def find(self, root):
        return SimpleNamespace(size=self.size, hole_bytes=0)

    def has(self, root):
        return root in self.trees

    async def free_bytes(self) -> None:
        return None

    async def report_files(self, report: FilesReport) -> bool:
        self.report_count += 1
        if self.drops_reports:
            raise Refused(503, "nobody leads")
        return self.holders.report(report)

    async def turn(self) -> list[str]:
        """Run the loop once and return the trees that the leader lists for the node."""
        await self.loop.run_once()
        return [root for root in (A, B, C, D) if "n1" in self.holders.holders(root)]


async def test_leader_learns_a_nodes_files_despite_lost_reports() -> None:
    node = Node()
    node.trees = [A, B]
    assert await node.turn() == [A, B]
    node.trees = [B, C]
    assert await node.turn() == [B, C]
    node.drops_reports, node.trees = True, [C]
    assert await node.turn() == [B, C]
    node.drops_reports = False
    assert await node.turn() == [C]
    node.holders = FileHolders()  # a new leader
    node.led.leader.term = 2
    assert await node.turn() == [C]
    sent = node.report_count
    assert await node.turn() == [C]
    assert node.report_count == sent, "nothing has changed"


async def test_report_in_several_parts_counts_only_when_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_report, "MOST_AT_ONCE", 1)
    node, seen = Node(), []
    report = node.holders.report

    def look(told: FilesReport) -> bool:
        taken = report(told)
        seen.append(dict(node.holders.counts()))
        return taken

    monkeypatch.setattr(node.holders, "report", look)
    node.trees = [A, B, C]
    assert await node.turn() == [A, B, C]
    assert seen == [{}, {}, {"n1": 3}]


async def busy_node() -> Node:
    """A node that has used up its burst of immediate reports."""
    node = Node()
    node.reports.due.set = Mock()
    for number in range(report_schedule.BURST):
        node.trees.append(str(number))
        node.reports.on_change()
        node.reports.due.set.assert_called_once()
        node.reports.due.set.reset_mock()
        await node.turn()
    return node


async def test_small_trees_of_a_busy_node_share_a_report_that_does_not_list_the_store() -> None:
    node, poked = await busy_node(), asyncio.Event()
    node.reports.due.set = poked.set
    node.now = report_schedule.PAUSE_SECONDS - 0.001
    for root in (A, B, C):
        node.trees.append(root)
        node.reports.on_change()
    assert not poked.is_set()
    await poked.wait()
    assert await node.turn() == [A, B, C]
    assert (node.report_count, node.listings) == (report_schedule.BURST + 1, 1)


async def test_busy_node_reports_a_loss_and_a_large_tree_immediately() -> None:
    node = await busy_node()
    node.trees = []
    node.reports.on_change()
    node.trees, node.size = [A], report_schedule.LARGE_BYTES
    node.reports.on_change()
    assert node.reports.due.set.call_count == 2


@pytest.fixture
def holders() -> FileHolders:
    made = FileHolders()
    for node, roots in {"n1": (A, B), "n2": (A,)}.items():
        assert made.report(FilesReport(node, "life", 1, roots, whole=True))
    return made


@pytest.mark.parametrize(
    ("report", "taken"),
    [
        (("n1", "life", 2, (C,)), True),
        (("n1", "life", 1, (A, B)), True),  # a duplicate
        (("n1", "life", 3, (C,)), False),
        (("n1", "other life", 2, (C,)), False),
        (("n3", "life", 1, (C,)), False),
    ],
    ids=["the next", "the same again", "one is missing", "restarted node", "unknown node"],
)
def test_incremental_report_is_accepted_only_in_sequence(
    holders: FileHolders, report: Sequence[Any], taken: bool
) -> None:
    assert holders.report(FilesReport(*report)) is taken


def test_dead_node_is_not_a_holder_until_it_returns(holders: FileHolders) -> None:
    holders.away = {"n2"}
    assert holders.holders(A) == {"n1"}
    holders.away = set()
    assert holders.holders(A) == {"n1", "n2"}
    holders.forget("n2")
    assert holders.holders(A) == holders.ever_had(A) == {"n1"}
    assert holders.counts() == {"n1": 2}
