"""What jobs save with weights: what counts as complete, what is copied and told to the leader, and what comes back."""

from __future__ import annotations

import asyncio
import os
import signal
import stat
import time
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from coordination.errors import OutcomeUnknown
from coordination.queue.commands import Began
from coordination.queue.file_table import Saved
from coordination.scheduling.fit import Offer
from p2p.files.download import Unavailable
from p2p.files.store import Store
from p2p.loops import saved_files
from p2p.loops.activity import activity_of
from p2p.loops.job_files import JobFiles
from p2p.loops.saved_files import INTERVAL_SECONDS, SavedFiles
from p2p.runner.client import AttemptReport
from p2p.worker.allocations import Allocations, LocalJob


class Files:
    """A node's files, with a real store. `away` are trees that no node has now; `takes` says who takes copies."""

    def __init__(self, folder: Path) -> None:
        self.store = Store(folder)
        self.settings = SimpleNamespace(copies=2)
        self.away: set[str] = set()
        self.takes = ["n2"]
        self.copied: list[str] = []
        self.discarded: list[str] = []
        self.old = self.ways = self
        self.older_voters: list[str] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self._threads = ThreadPoolExecutor(2)

    async def run(self, work: Callable[..., Any], *arguments: Any) -> Any:
        return await asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)

    def others(self) -> list[str]:
        return ["n2", "n3"]

    def voters_without_files(self) -> list[str]:
        return self.older_voters

    def on_change(self) -> None: ...

    async def ensure(self, root: str) -> None:
        if root in self.away or not self.store.has(root):
            raise Unavailable("no node has it")

    async def verify(self, root: str) -> None: ...

    async def spread(self, root: str, copies: int = 0, near: Collection[str] = ()) -> list[str]:
        await self.gate.wait()
        self.copied.append(root)
        return ["n1", *self.takes]

    async def discard(self, roots: list[str], nodes: Collection[str]) -> None:
        self.discarded += roots


class Node:
    """Its jobs, its clock, and a leader that remembers what it was told."""

    def __init__(self, folder: Path) -> None:
        self.place = Allocations("n1", Offer(node="n1", cpus=64), folder / "jobs", "http://127.0.0.1:1", 64)
        self.files = Files(folder / "files")
        self.now = 1_000.0
        self.saves = SavedFiles(self.files, lambda: self.now)  # type: ignore[arg-type]
        self.entries: list[dict[str, str]] = []
        self.refuses = False

    async def _take(self, items: tuple[Began, ...]) -> None:
        if self.refuses:
            raise OutcomeUnknown("the leader has gone")
        self.entries.append({item.id: Saved.unpacked(item.saved or b"").name for item in items})

    def run(self, name: str, **told: Any) -> LocalJob:
        job = self.place.add({"id": name, "attempt": 1, "requires": {}, **told})
        job.started_ms = 5
        job.checkpoints_folder.mkdir(parents=True, exist_ok=True)
        return job

    async def look(self, seconds: float = INTERVAL_SECONDS) -> list[dict[str, str]]:
        """What the leader is told after so many seconds, once all that is copied then has been."""
        self.now += seconds
        self.entries.clear()
        for _ in range(2):
            await self.saves.look(list(self.place.jobs.values()), self._take)
            await self.settle()
        await asyncio.gather(*self.saves._discards)
        return list(self.entries)

    async def settle(self) -> None:
        while copying := [saves.copying for saves in self.saves._known.values() if saves.copying]:
            await asyncio.wait(copying)


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def save(job: LocalJob, name: str, link: str = "") -> Path:
    """As a job should: written elsewhere, and then moved in."""
    path = job.checkpoints_folder / name
    draft = job.checkpoints_folder / f"{name}.tmp"
    draft.mkdir()
    (draft / "weights").write_bytes(os.fsencode(name))
    if link:
        (draft / "more").symlink_to(link)
    os.utime(draft, ns=(1, time.time_ns() - 10**9))  # the clock of a file system ticks slowly: it was written earlier
    draft.rename(path)
    return path


# -- what is taken -----------------------------------------------------------------------------------------------------


async def test_the_leader_is_told_of_the_newest_checkpoint_once_another_node_has_it(node: Node) -> None:
    job = node.run("a")
    for name in ("step-1", "step-2"):
        save(job, name)
    node.files.gate.clear()
    looking = asyncio.create_task(node.look())
    while not any(saves.copying for saves in node.saves._known.values()):
        await asyncio.sleep(0)
    assert node.entries == []
    node.files.gate.set()
    assert await looking == [{"a": "step-2"}]
    assert (len(node.files.copied), await node.look()) == (1, [])


@pytest.mark.parametrize("name", [".step", "step.tmp", "step.part"])
async def test_what_is_still_being_written_is_not_taken(node: Node, name: str) -> None:
    job = node.run("a")
    save(job, "step").rename(job.checkpoints_folder / name)
    assert await node.look() == []


async def test_what_is_written_in_place_waits_until_it_is_quiet_and_stays_the_jobs(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = node.run("a")
    path = job.checkpoints_folder / "latest"
    monkeypatch.setattr(saved_files, "QUIET_SECONDS", 3_600)
    path.write_text("half")
    assert await node.look() == []
    monkeypatch.setattr(saved_files, "QUIET_SECONDS", 0)
    assert await node.look() == [{"a": "latest"}]
    assert (path.stat().st_mode & stat.S_IWUSR, path.stat().st_nlink) == (stat.S_IWUSR, 1)


async def test_what_was_moved_in_takes_no_room_twice(node: Node) -> None:
    path = save(node.run("a"), "step")
    await node.look()
    assert (path / "weights").stat().st_nlink == 2


async def test_without_another_node_that_takes_a_copy_the_leader_is_not_told(node: Node) -> None:
    """What the journal names must outlive this machine."""
    job = node.run("a")
    save(job, "step")
    node.files.takes = []
    assert await node.look() == []
    assert "no other node takes a copy" in job.checkpoint_problem
    node.files.takes = ["n3"]
    assert await node.look() == [{"a": "step"}]
    assert job.checkpoint_problem == ""


async def test_jobs_of_one_node_share_an_entry(node: Node) -> None:
    jobs = [node.run(name) for name in "ab"]
    for job in jobs:
        save(job, "step-1")
    assert await node.look() == [{"a": "step-1", "b": "step-1"}]
    save(jobs[0], "step-2")
    assert await node.look(INTERVAL_SECONDS / 8) == []


async def test_what_no_leader_took_is_told_again(node: Node) -> None:
    save(node.run("a"), "step")
    node.refuses = True
    with pytest.raises(OutcomeUnknown):
        await node.look()
    node.refuses = False
    assert await node.look() == [{"a": "step"}]


async def test_of_a_gang_only_the_first_member_is_listened_to(node: Node) -> None:
    for rank in range(2):
        save(node.run(f"g{rank}", gang={"rank": rank}), f"step-{rank}")
    assert await node.look() == [{"g0": "step-0"}]


async def test_a_checkpoint_that_leads_out_of_its_folder_is_refused_by_name(node: Node) -> None:
    job = node.run("a")
    save(job, "good")
    await node.look()
    save(job, "bad", link="/etc/passwd")
    assert await node.look() == []
    assert "bad" in job.checkpoint_problem
    assert "/etc/passwd" in job.checkpoint_problem
    save(job, "better")
    assert await node.look() == [{"a": "better"}]


async def test_older_checkpoints_are_deleted_and_all_of_them_once_the_job_has_completed(node: Node) -> None:
    job = node.run("a")
    for step in range(4):
        save(job, f"step-{step}")
        await node.look()
    roots = node.files.copied
    assert node.files.discarded == roots[:2]
    node.saves.reported(job, completed=True)
    await asyncio.gather(*node.saves._discards)
    assert node.files.discarded == roots


# -- what the next attempt finds ---------------------------------------------------------------------------------------


async def saved_by(node: Node, *names: str) -> list[dict[str, Any]]:
    """What a leader sends of these checkpoints, the newest first."""
    job = node.run("before")
    for name in names:
        save(job, name)
        await node.look()
    inherited = [{"name": name, "root": root} for name, root in zip(names, node.files.copied, strict=True)]
    node.place.jobs.clear()
    return inherited[::-1]


async def test_the_next_attempt_finds_the_newest_checkpoint_and_may_change_it(node: Node) -> None:
    names = ("step-1", os.fsdecode(b"\xff a\nb \xc3\xa9"))
    job = node.run("a", checkpoints=await saved_by(node, *names))
    await node.saves.restore(job)
    (found,) = job.checkpoints_folder.iterdir()
    assert (found.name, (found / "weights").read_bytes()) == (names[1], os.fsencode(names[1]))
    assert (found / "weights").stat().st_mode & stat.S_IWUSR
    assert (found / "weights").stat().st_nlink == 1
    assert await node.look() == []


async def test_if_no_node_has_the_newest_one_it_finds_the_one_before(node: Node) -> None:
    job = node.run("a", checkpoints=await saved_by(node, "step-1", "step-2"))
    node.files.away = {node.files.copied[1]}
    await node.saves.restore(job)
    assert ([path.name for path in job.checkpoints_folder.iterdir()], job.saved_problem) == (["step-1"], "")


async def test_that_an_attempt_had_to_begin_anew_is_said(node: Node) -> None:
    job = node.run("a", checkpoints=await saved_by(node, "step-1", "step-2"))
    node.files.away = set(node.files.copied)
    await node.saves.restore(job)
    assert "no node had its checkpoints" in job.saved_problem


# -- what is told with the end -----------------------------------------------------------------------------------------


async def ended(node: Node, job: LocalJob, **how: Any) -> tuple[str | None, bool]:
    """The name of the checkpoint that is told with the end, and whether outputs are."""
    files = JobFiles(node.files, None)  # type: ignore[arg-type]
    files.saves = node.saves
    job.ended = True
    report = AttemptReport(**{"job": job.id, "attempt": 1, "state": "exited", "reason": "exit", "exit_code": 1} | how)
    if files.has_left(job, report):
        done = asyncio.Event()
        files.save(job, report, done.set)
        await done.wait()
        assert not files.has_left(job, report)
    return Saved.unpacked(job.saved).name if job.saved else None, bool(job.outputs)


async def test_what_it_has_saved_last_is_told_with_its_end(node: Node) -> None:
    job = node.run("a")
    save(job, "step-1")
    await node.look()
    assert await ended(node, job) == (None, False)
    job.saved = None
    save(job, "step-2")
    assert await ended(node, job) == ("step-2", False)


async def test_a_result_with_files_waits_until_every_voter_can_record_them(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("p2p.loops.job_files.UPGRADE_CHECK_SECONDS", 0)
    job = node.run("a")
    save(job, "step-1")
    node.files.older_voters = ["n2"]
    ending = asyncio.create_task(ended(node, job))
    while job.held_progress is None and not ending.done():
        await asyncio.sleep(0)
    assert not ending.done()
    assert b"after an upgrade of n2" in (activity_of(job, None, None, None).progress or b"")
    node.files.older_voters = []
    assert await ending == ("step-1", False)


async def test_what_no_other_node_takes_is_told_with_the_end_all_the_same(node: Node) -> None:
    """The next attempt can still have it from here."""
    job = node.run("a")
    save(job, "step")
    node.files.takes = []
    assert await ended(node, job) == ("step", False)


async def test_a_copy_that_was_under_way_is_told_with_the_end(node: Node) -> None:
    job = node.run("a")
    save(job, "step")
    node.files.gate.clear()
    await node.saves.look([job], node._take)
    asyncio.get_running_loop().call_soon(node.files.gate.set)
    assert await ended(node, job) == ("step", False)


async def test_half_a_file_of_a_killed_job_is_no_checkpoint(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saved_files, "QUIET_SECONDS", 3_600)
    job = node.run("a")
    (job.checkpoints_folder / "latest").write_text("half")
    assert await ended(node, job, exit_code=None, signal=signal.SIGKILL) == (None, False)
    job.saved = None
    assert await ended(node, job) == ("latest", False)


@pytest.mark.parametrize(
    ("how", "kept"),
    [
        pytest.param({}, ("step", True), id="failed"),
        pytest.param({"exit_code": 0}, (None, True), id="completed"),
        pytest.param({"reason": "preempted"}, ("step", False), id="made way"),
    ],
)
async def test_what_is_kept_of_an_attempt_depends_on_its_end(
    node: Node, how: dict[str, Any], kept: tuple[str | None, bool]
) -> None:
    job = node.run("a")
    save(job, "step")
    job.outputs_folder.mkdir()
    (job.outputs_folder / "model").write_text("1")
    assert await ended(node, job, **how) == kept
