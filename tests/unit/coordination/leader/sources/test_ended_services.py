"""A service's files after it has ended: how another job gets them, and the warning if its replacement does not."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import RUNNING, STOPPED, Snapshot
from tests.unit.coordination.leader.submitting import test_pipelines
from tests.unit.coordination.leader.submitting.test_pipelines import root_of
from tests.unit.coordination.leader.test_new_leader import leading

SERVICE = {"command": ["serve"], "service": True, "name": "db", "outputs": "state"}


class Leader(test_pipelines.Leader):
    async def serve(self, **fields: Any) -> tuple[str, list[str]]:
        """The id of a new service, and the warnings of its submission."""
        response = await self.dispatcher.submitter.submit([SERVICE | fields], batch=True, key="", digest="")
        return response["ids"][0], response.get("warnings", [])

    async def start(self, job: str) -> None:
        self.apply(c.Claim(self.clock.now, "w", (c.Pick((await self.settled(job))["number"], None),)))
        self.apply(c.Begin(self.clock.now, "w", (c.Began(job, 1, self.clock.now),)))
        await asyncio.sleep(0)
        self.dispatcher.leases.by_job[job].seq = self.record(job)["number"]  # as placement does

    def save(self, job: str, content: str, ending: str = RUNNING) -> None:
        tree = Outputs(root_of(content), 5, 1)
        snapshot = Snapshot(tree, tree, resumes=True, ending=ending).packed()
        self.apply(c.KeepSnapshots(self.clock.now, (c.JobSnapshot(job, 1, self.clock.now, (snapshot,)),)))

    async def cancel(self, job: str) -> None:
        self.clock.advance(1)
        await self.dispatcher.operator.cancel([job], "replaced", key="")

    async def exit(self, job: str) -> None:
        left = Outputs(root_of("half a save"), 5, 1).packed()
        done = c.AttemptDone(job, 1, "w", False, None, None, 143, True, 1, "cancelled", outputs=left)
        await self.dispatcher.results.finish((done,))

    async def lived(self, **fields: Any) -> str:
        """A service that has saved files and was cancelled."""
        job, _ = await self.serve(**fields)
        await self.start(job)
        await self.cancel(job)
        self.save(job, job, STOPPED)
        await self.exit(job)
        return job

    async def warnings(self, **fields: Any) -> list[str]:
        job, warnings = await self.serve(**fields)
        await self.cancel(job)
        return warnings


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


async def test_replacement_waits_for_the_last_snapshot_of_the_cancelled_service(leader: Leader) -> None:
    old, _ = await leader.serve()
    await leader.start(old)
    leader.save(old, "early")
    await leader.cancel(old)
    new, warnings = await leader.serve(**{"from": f"{old}:."})
    assert ((await leader.settled(new))["state"], warnings) == ("waiting", [])
    leader.save(old, "last", STOPPED)
    await leader.exit(old)
    record = await leader.settled(new)
    assert (record["from"]["."]["trees"], record["warnings"]) == ({"": {"0": root_of("last")}}, [])


async def test_new_leader_waits_for_the_grace_period_and_warns_of_an_earlier_snapshot(leader: Leader) -> None:
    old, _ = await leader.serve()
    (backup,) = await leader.post({"from": f"{old}:db"})
    await leader.start(old)
    leader.save(old, "early")
    await leader.cancel(old)
    leader.dispatcher.end_term()
    leader.clock.advance(1_000)
    leader.dispatcher = leader.successor()
    await leader.dispatcher.begin_term()
    assert (await leader.settled(backup))["state"] == "waiting"
    leader.clock.advance(40_000)
    assert "later changes are missing" in (await leader.settled(backup))["warnings"][0]


async def test_replacement_is_warned_unless_it_takes_the_newest_files(leader: Leader) -> None:
    first = await leader.lived()
    for _ in range(2):  # a service that never ran does not hide the one before it
        assert f"--from {first}:." in (await leader.warnings())[0]
    await leader.lived()  # it started empty by mistake
    assert not await leader.warnings(**{"from": f"{first}:."})
    second = await leader.lived(**{"from": f"{first}:."})
    assert f"--from {second}:." in (await leader.warnings(**{"from": f"{first}:."}))[0]


async def test_suggested_command_has_the_whole_directory_as_one_argument(leader: Leader) -> None:
    old = await leader.lived(cwd="/srv")
    for cwd, argument in (("/my data; ls", "'/my data; ls'"), ("/a" * 150, "FOLDER")):
        assert (await leader.warnings(cwd=cwd))[0].endswith(f"p2pctl fetch {old} {argument}")


async def test_no_warning_if_no_files_are_left_behind(leader: Leader) -> None:
    old = await leader.lived(cwd="/srv")
    for fields in ({"cwd": "/srv"}, {"name": "other"}, {"user": "bob"}):
        assert not await leader.warnings(**fields)
    assert f"p2pctl fetch {old} /opt" in (await leader.warnings(cwd="/opt"))[0]
    leader.apply(c.DeleteFiles(leader.clock.now, (old,), "rm"))
    assert not await leader.warnings()
