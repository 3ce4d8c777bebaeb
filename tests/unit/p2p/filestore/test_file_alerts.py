"""Alerts for named files that stay under-replicated, and for files that exceed their share of the disk."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from config.settings import FileSettings
from coordination.alerts import AlertBook
from coordination.events import EventBus
from coordination.leader.files.holders import FilesReport
from coordination.queue import commands as c
from p2p.filestore.storing.store import Store
from p2p.loops.file_alerts import GATHER_SECONDS, PATIENCE_SECONDS, UNPROTECTED_SECONDS, FileAlertsLoop
from tests.unit.coordination.leader.harness import LeaderWithWorkers

ROOTS = {"data/a": "a" * 64, "data/everywhere": "b" * 64, "data/once": "c" * 64}


class FilesOfN1:
    """A fake of `p2p.filestore.node_files` on node n1."""

    def __init__(self, folder: Path) -> None:
        self.store, self.settings = Store(folder), FileSettings()
        self.alive = ["n2", "n3"]

    def others(self) -> list[str]:
        return self.alive

    async def run(self, work: Callable[[], Any]) -> Any:
        return work()


class Watch:
    """The alert loop on the leader n1. `now` is in seconds."""

    def __init__(self, folder: Path) -> None:
        self.leader, self.files = LeaderWithWorkers(str(folder / "state.db")), FilesOfN1(folder / "files")
        self.alerts, self.now = AlertBook(EventBus()), 0.0
        self.loop = self.another()
        self.reports = dict.fromkeys(("n1", "n2", "n3"), 0)

    def another(self) -> FileAlertsLoop:
        """Return a new loop, as the next leader would have."""
        files: Any = self.files
        return FileAlertsLoop(files, self.leader.dispatcher, self.alerts, node="n1", monotonic=lambda: self.now)

    def name(self, name: str, copies: int) -> None:
        self.leader.apply(c.PutFiles(self.leader.clock.now, name, ROOTS[name], 1, 1, "data", (), copies, 0))

    def has(self, node: str, *names: str) -> None:
        """Send a full file report from the node."""
        self.reports[node] += 1
        report = FilesReport(node, "life", self.reports[node], tuple(ROOTS[name] for name in names), whole=True)
        self.leader.dispatcher.files.report(report)

    async def look(self, *, after: float = 0.0) -> dict[str, tuple[str, str]]:
        """Run the loop once and return the severity and message of each active alert."""
        self.now += after
        await self.loop.run_once()
        return {row["alert"]: (row["severity"], row["message"]) for row in self.alerts.standing()}


@pytest.fixture
async def watch(tmp_path: Path) -> AsyncIterator[Watch]:
    """Three live nodes on which every name has the required number of copies."""
    made = Watch(tmp_path)
    await made.leader.dispatcher.begin_term()
    for name, copies in (("data/a", 0), ("data/everywhere", -1), ("data/once", 1)):
        made.name(name, copies)
    made.has("n1", *ROOTS)
    made.has("n2", "data/a", "data/everywhere")
    made.has("n3", "data/everywhere")
    yield made
    made.leader.close()


async def test_name_that_stays_under_replicated_raises_an_alert(watch: Watch) -> None:
    assert await watch.look() == {} and watch.loop.short == 0
    watch.has("n2", "data/everywhere")
    assert await watch.look() == {} and watch.loop.short == 1, "a copy may be in progress"
    assert await watch.look(after=PATIENCE_SECONDS - 1) == {}
    severity, told = (await watch.look(after=1))["files_few_copies"]
    assert (severity, told) == ("warning", "files have too few copies: data/a@1 (1 of 2)")
    watch.has("n3", "data/a", "data/everywhere")
    assert await watch.look() == {} and watch.loop.short == 0


async def test_file_on_no_live_node_is_critical(watch: Watch) -> None:
    watch.has("n1", "data/a", "data/everywhere")
    await watch.look()
    severity, told = (await watch.look(after=PATIENCE_SECONDS))["files_few_copies"]
    assert severity == "critical" and "data/once@1 (0 of 1); those with 0 are lost" in told


async def test_required_copies_are_capped_by_the_number_of_nodes(watch: Watch) -> None:
    watch.files.alive = []
    await watch.look()
    assert watch.loop.short == 0


async def test_new_leader_keeps_the_alert_while_it_waits_for_file_reports(watch: Watch) -> None:
    watch.has("n2")
    await watch.look()
    assert await watch.look(after=PATIENCE_SECONDS)
    watch.loop = watch.another()
    watch.leader.dispatcher.files.forget("n3")
    assert await watch.look() and watch.loop.short is None, "n3 has not reported its files yet"
    watch.leader.clock.advance(round(GATHER_SECONDS * 1000))
    assert await watch.look() and watch.loop.short == 2, "n3 is not awaited any longer"


async def test_files_that_stay_over_their_disk_share_raise_an_alert(watch: Watch) -> None:
    watch.files.settings = FileSettings(disk_share=1e-9)
    watch.files.store.content.used_bytes = 10**12
    assert await watch.look() == {}, "the next sweep may free enough"
    severity, told = (await watch.look(after=PATIENCE_SECONDS))["files_over_share"]
    assert severity == "warning" and told.startswith("files use 1000.0 GB, ")
    watch.files.store.content.used_bytes = 0
    assert await watch.look() == {}


async def test_snapshots_that_keep_failing_raise_an_alert_until_one_succeeds(watch: Watch) -> None:
    def report(job: str, problem: str, **more: bool) -> None:
        progress = json.dumps({"checkpoint_error": problem, **more})
        watch.leader.dispatcher.leases.by_job[job].progress = progress.encode()

    for node in ("n1", "n2", "n3"):
        watch.has(node)
    for job in ("full", "saving"):
        watch.leader.give(job, "n2")
    await watch.leader.turn()
    report("full", "any words", snapshots_failing=True)
    report("saving", "the newest files are in no snapshot yet, because 'model.pt' keeps changing")
    assert await watch.look() == {}
    _, message = (await watch.look(after=UNPROTECTED_SECONDS))["snapshots_failing"]
    assert "work of full: on n2, any words" in message
    watch.loop = watch.another()
    assert "snapshots_failing" in await watch.look()
    report("full", "")
    assert await watch.look() == {}


async def test_files_that_stay_in_one_place_raise_an_alert_that_the_next_leader_keeps(watch: Watch) -> None:
    holders = watch.leader.dispatcher.files
    holders.in_one_place, holders.jobs_in_one_place = {ROOTS["data/a"]}, {"train"}
    holders.site_copies = {}
    assert await watch.look() == await watch.look(after=PATIENCE_SECONDS - 1) == {}
    message = "the loss of one site or machine would lose: recent snapshots of train, data/a@1"
    assert await watch.look(after=1) == {"files_in_one_place": ("warning", message)}
    watch.loop = watch.another()
    for holders.site_copies in (None, {}):
        assert await watch.look()
    holders.in_one_place, holders.jobs_in_one_place = set(), set()
    assert await watch.look() == {}
