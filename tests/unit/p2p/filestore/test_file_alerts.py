"""Alerts about files: a name that stays short of copies, and a disk that stays too full of them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from config.settings import FileSettings
from coordination.alerts import AlertBook
from coordination.events import EventBus
from coordination.leader.file_holders import FilesReport
from coordination.queue import commands as c
from p2p.filestore.store import Store
from p2p.loops.file_alerts import GATHER_SECONDS, PATIENCE_SECONDS, FileAlertsLoop
from tests.unit.coordination.leader.harness import LeaderWithWorkers

ROOTS = {"data/a": "a" * 64, "data/everywhere": "b" * 64, "data/once": "c" * 64}


class FilesOfN1:
    """What `p2p.filestore.node_files` knows on node n1."""

    def __init__(self, folder: Path) -> None:
        self.store, self.settings = Store(folder), FileSettings()
        self.alive = ["n2", "n3"]

    def others(self) -> list[str]:
        return self.alive

    async def run(self, work: Callable[[], Any]) -> Any:
        return work()


class Watch:
    """The loop on n1, which leads. `now` is in seconds."""

    def __init__(self, folder: Path) -> None:
        self.office, self.files = LeaderWithWorkers(str(folder / "state.db")), FilesOfN1(folder / "files")
        self.alerts, self.now = AlertBook(EventBus()), 0.0
        self.loop = self.another()
        self.reports = dict.fromkeys(("n1", "n2", "n3"), 0)

    def another(self) -> FileAlertsLoop:
        """The same on the next leader."""
        files: Any = self.files
        return FileAlertsLoop(files, self.office.dispatcher, self.alerts, node="n1", monotonic=lambda: self.now)

    def name(self, name: str, copies: int) -> None:
        self.office.apply(c.PutFiles(self.office.clock.now, name, ROOTS[name], 1, 1, "data", (), copies, 0))

    def has(self, node: str, *names: str) -> None:
        """The node says that this is all it has."""
        self.reports[node] += 1
        report = FilesReport(node, "life", self.reports[node], tuple(ROOTS[name] for name in names), whole=True)
        self.office.dispatcher.files.report(report)

    async def look(self, *, after: float = 0.0) -> dict[str, tuple[str, str]]:
        """Severity and message of what stands then."""
        self.now += after
        await self.loop.run_once()
        return {row["alert"]: (row["severity"], row["message"]) for row in self.alerts.standing()}


@pytest.fixture
async def watch(tmp_path: Path) -> AsyncIterator[Watch]:
    """Three nodes that are alive; `data/a` is on two of them, as the settings say, and the others as they ask."""
    made = Watch(tmp_path)
    await made.office.dispatcher.begin_term()
    for name, copies in (("data/a", 0), ("data/everywhere", -1), ("data/once", 1)):
        made.name(name, copies)
    made.has("n1", *ROOTS)
    made.has("n2", "data/a", "data/everywhere")
    made.has("n3", "data/everywhere")
    yield made
    made.office.close()


async def test_a_name_that_stays_short_of_copies_is_an_alert(watch: Watch) -> None:
    assert await watch.look() == {} and watch.loop.short == 0
    watch.has("n2", "data/everywhere")
    assert await watch.look() == {} and watch.loop.short == 1, "a copy is on its way"
    assert await watch.look(after=PATIENCE_SECONDS - 1) == {}
    severity, told = (await watch.look(after=1))["files_few_copies"]
    assert (severity, told) == ("warning", "files have too few copies: data/a@1 (1 of 2)")
    watch.has("n3", "data/a", "data/everywhere")
    assert await watch.look() == {} and watch.loop.short == 0


async def test_what_is_on_no_node_that_lives_is_critical(watch: Watch) -> None:
    watch.has("n1", "data/a", "data/everywhere")
    await watch.look()
    severity, told = (await watch.look(after=PATIENCE_SECONDS))["files_few_copies"]
    assert severity == "critical" and "data/once@1 (0 of 1); those with 0 are lost" in told


async def test_no_more_copies_are_missed_than_there_are_nodes(watch: Watch) -> None:
    watch.files.alive = []
    await watch.look()
    assert watch.loop.short == 0


async def test_a_new_leader_waits_for_the_nodes_and_not_for_the_alert(watch: Watch) -> None:
    watch.has("n2")
    await watch.look()
    assert await watch.look(after=PATIENCE_SECONDS)
    watch.loop = watch.another()
    watch.office.dispatcher.files.forget("n3")
    assert await watch.look() and watch.loop.short is None, "n3 has not said yet what it has"
    watch.office.clock.advance(round(GATHER_SECONDS * 1000))
    assert await watch.look() and watch.loop.short == 2, "n3 is of an earlier release"


async def test_files_that_stay_over_their_share_of_the_disk_are_an_alert(watch: Watch) -> None:
    watch.files.settings = FileSettings(disk_share=1e-9)
    watch.files.store.used_bytes = 10**12
    assert await watch.look() == {}, "the next sweep may free enough"
    severity, told = (await watch.look(after=PATIENCE_SECONDS))["files_over_share"]
    assert severity == "warning" and told.startswith("files use 1000.0 GB, ")
    watch.files.store.used_bytes = 0
    assert await watch.look() == {}
