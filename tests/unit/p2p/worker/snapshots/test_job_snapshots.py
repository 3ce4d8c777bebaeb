"""How a worker replicates, offers, deletes and restores snapshots, including in a mixed-version cluster."""

from __future__ import annotations

import asyncio
import math
import threading
import weakref
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from coordination.errors import OutcomeUnknown
from coordination.leader.files.lost import LOST, Absence
from coordination.leader.snapshots.recorder import SnapshotReceipt
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Recorded, Snapshot
from coordination.scheduling.copies import Completion, CopyNode, StorageNodes
from coordination.scheduling.fit import Offer
from p2p.filestore.copying.awaited import TreeCopies
from p2p.filestore.freeing.cleaner import NO_ROOM
from p2p.filestore.storing.additions import Additions
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Store
from p2p.runner.client import AttemptReport
from p2p.snapshots.doubts import rhythm
from p2p.transfer.download import Unavailable
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.phases import Phase
from p2p.worker.lifecycle import job_files
from p2p.worker.lifecycle.results import result_of
from p2p.worker.snapshots import job_snapshots, snapshot_copies
from p2p.worker.snapshots.job_snapshots import JobSnapshots
from tests.support.patience import HUNG
from tests.support.warning_texts import text_of
from tests.unit.p2p.snapshots.attempt import read
from tests.unit.p2p.worker.parts import new_finisher, new_job_files


class Node:
    """A node with a real store, its jobs and a fake leader.

    `away` lists the trees that no node has, `takes` the nodes that accept copies, and `refusal` is the leader's error
    for offers.
    """

    def __init__(self, folder):
        self.store, self.settings = Store(folder / "files"), SimpleNamespace(copies=2)
        self.additions = Additions(self.store, self.run, asyncio.create_task)
        self.old = self.peers = self.leader = self.completions = self.targets = self
        self.completion = Completion.COMPLETES
        self.away, self.takes, self.refusal = set(), ["n2"], None
        self.copied, self.discarded, self.entries = [], set(), []
        self.stay = {"n1", "n2", "n3"}
        self.allocations = Allocations("n1", Offer(node="n1", cpus=64), folder / "jobs", 64)
        self.snapshots = JobSnapshots(self, "n1")

    run, node, room, is_untrusted = staticmethod(asyncio.to_thread), "n1", None, False

    def others(self):
        return ["n2", "n3"]

    def staying(self):
        return self.stay

    def fleet(self):
        return StorageNodes({name: CopyNode(name) for name in self.stay})

    def on_change(self): ...

    def make_room(self, size): ...

    async def verify(self, root): ...

    async def absence(self, root): ...

    async def ensure(self, root):
        if root in self.away or not self.store.has(root):
            raise Unavailable("no node has it")

    async def holders(self, roots):
        return {root: ["n2"] for root in roots}

    async def replicate(self, root, copies=0, near=(), of=(), gang=()):
        self.copied.append(root)
        return TreeCopies(["n1", *self.takes], 2, [] if self.takes else ["n2: its disk is full"])

    async def copy(self, root, replicate):
        return await replicate()

    async def decide(self, root, copies):
        return self.completion

    async def discard(self, roots, nodes):
        needed = {tree.root for snapshot in self.recorded[-2:] for tree in snapshot.trees.values()}
        self.discarded |= set(roots) - needed
        return set(roots) & needed

    async def offer_snapshots(self, offers):
        if self.refusal is not None:
            raise self.refusal
        self.entries.append({offer.job: Snapshot.unpacked(offer.candidates[-1].packed) for offer in offers})
        return SnapshotReceipt([offer.candidates[-1].serial for offer in offers], 0, [0] * len(offers), True)

    @property
    def recorded(self):
        return [snapshot for entry in self.entries for snapshot in entry.values()]

    def add(self, name, **description):
        job = self.allocations.add({"id": name, "attempt": 1, "requires": {}, **description})
        for folder in (job.outputs_folder, job.checkpoints_folder):
            folder.mkdir(parents=True)
        return job

    async def save(self, *jobs, name):
        """Make the jobs save, and return once their snapshots are replicated. No watch task runs."""
        for job in jobs:
            job.phase, job.started_ms = Phase.RUNNING, 5
            (job.checkpoints_folder / name).write_text(name)
            attempt = await self.snapshots._attempt(job)
            attempt.watching = attempt.watching or asyncio.get_running_loop().create_future()
            while (taken := attempt.watcher.step(0).taken) is None:
                await asyncio.sleep(0.005)
            await self.snapshots._copy(attempt, taken)

    async def turn(self):
        await self.snapshots.turn(list(self.allocations.jobs.values()))
        await asyncio.gather(*self.snapshots._tasks)

    async def end(self, job, **how):
        files, done, job.phase = new_job_files(self, self.snapshots), asyncio.Event(), Phase.ENDED
        fields = {"job": job.id, "attempt": 1, "state": "exited", "reason": "exit", "exit_code": 1, "started_ms": 5}
        report = AttemptReport(**fields | how)
        if files.has_left(job, report):
            new_finisher(files).store(job, report, done.set)
            await done.wait()
        assert not files.has_left(job, report)
        return report

    async def inherited(self, *names):
        """Return the snapshots that a leader would send to the next attempt after these saves."""
        job = self.add("before")
        for name in names:
            await self.save(job, name=name)
            await self.turn()
        return [Recorded(1, 0, {0: snapshot}).for_worker() for snapshot in reversed(self.recorded)]


@pytest.fixture
async def node(tmp_path, monkeypatch, quick_retries):
    monkeypatch.setattr(rhythm, "LONGEST_QUIET_SECONDS", 0)
    monkeypatch.setattr("p2p.snapshots.timing.LONGEST_QUIET_SECONDS", -math.inf)
    return Node(tmp_path)


async def test_a_snapshot_is_offered_only_once_another_node_has_it(node):
    job, node.takes = node.add("a"), []
    await node.save(job, name="step-1")
    await node.turn()
    problem = "the newest snapshot is not kept: no other node accepts a copy (n2: its disk is full)"
    assert (node.entries, job.heartbeat.snapshot_problem) == ([], problem)
    assert job.heartbeat.snapshots_fail
    node.takes = ["n3"]
    await node.save(job, name="step-1")
    await node.turn()
    assert ([snapshot.name for snapshot in node.recorded], job.heartbeat.snapshot_problem) == (["step-1"], "")


async def test_the_jobs_of_a_node_share_one_entry_which_is_repeated_until_a_leader_takes_it(node):
    await node.save(node.add("a"), node.add("b"), name="step-1")
    node.refusal = OutcomeUnknown("the leader has gone")
    with pytest.raises(OutcomeUnknown):
        await node.turn()
    node.refusal = None
    for _ in range(2):
        await node.turn()
    assert [list(entry) for entry in node.entries] == [["a", "b"]]


async def test_doubtful_exit_is_offered_after_the_last_good_save(node):
    job = node.add("a")
    await node.save(job, name="step-1")
    (job.checkpoints_folder / "step-2.json").write_text('{"cut": ')
    await node.end(job)
    assert [bool(snapshot.doubt) for snapshot in node.recorded] == [False, True]


async def test_small_replaced_snapshots_are_deleted_together_when_the_attempt_is_over(node):
    job = node.add("a")
    for step in range(4):
        await node.save(job, name=f"step-{step}")
        await node.turn()
    assert len(node.recorded) == 4 and not node.discarded
    node.snapshots.reported(job)
    await asyncio.gather(*node.snapshots._tasks)
    assert node.discarded == {tree.root for snapshot in node.recorded[:2] for tree in snapshot.trees.values()}


@pytest.mark.parametrize("limit", ["WAITING_TREES", "WAITING_BYTES", "WAITING_FILES"])
async def test_replaced_snapshots_are_deleted_immediately_beyond_a_limit(node, monkeypatch, limit):
    monkeypatch.setattr(snapshot_copies, limit, 1)
    await node.inherited("step-1", "step-2", "step-3", "step-4")
    assert node.discarded == {tree.root for snapshot in node.recorded[:2] for tree in snapshot.trees.values()}


async def test_snapshot_that_is_stored_just_as_its_job_finishes_is_deleted(node):
    job = node.add("a")
    job.phase, job.started_ms = Phase.RUNNING, 5
    (job.checkpoints_folder / "step-1").write_text("weights")
    attempt = await node.snapshots._attempt(job)
    while (taken := attempt.step(0)[1]) is None:  # the task that awaited it was cancelled
        await asyncio.sleep(0.005)
    node.snapshots.reported(job)
    await asyncio.gather(*node.snapshots._tasks)
    assert taken.snapshot.whole.root in node.discarded


async def test_a_tree_that_a_job_is_about_to_record_is_in_use(node):
    await node.save(node.add("a"), name="step-1")
    assert all(map(node.snapshots.is_in_use, node.copied))


@pytest.mark.parametrize(
    ("away", "found", "warning"),
    [(0, ["step-1", "step-2"], ""), (1, ["step-1"], "from an older snapshot"), (2, [], "no node had its checkpoints")],
)
async def test_the_newest_snapshot_that_some_node_has_is_restored(node, away, found, warning):
    job = node.add("a", snapshots=await node.inherited("step-1", "step-2"))
    node.away = {snapshot.whole.root for snapshot in node.recorded[::-1][:away]}
    warnings = (await node.snapshots.restore(job)).restore_warnings
    assert (sorted(read(job.checkpoints_folder)), bool(text_of(warnings))) == (found, bool(warning))
    assert warning in text_of(warnings)


async def test_job_waits_for_lost_nodes_once_however_many_snapshots_they_had(node):
    async def absence(root):
        return Absence(LOST) if root in node.away else None

    job = node.add("a", snapshots=await node.inherited("step-1", "step-2", "step-3"))
    node.away = {snapshot.whole.root for snapshot in node.recorded[1:]}
    node.absence, node.ensure = absence, AsyncMock(wraps=node.ensure)
    for root in node.away:
        node.store.drop(root)
    await node.snapshots.restore(job)
    assert [call.args[0] for call in node.ensure.mock_calls] == [node.recorded[at].whole.root for at in (2, 0)]


async def test_a_member_of_a_gang_does_not_fall_back_to_an_older_snapshot_alone(node):
    job = node.add("a", snapshots=await node.inherited("step-1", "step-2"), gang={"rank": 1, "members": ["n1", "n2"]})
    node.away = {node.recorded[-1].whole.root}
    with pytest.raises(Unavailable, match="other ranks"):
        await node.snapshots.restore(job)


async def test_checkpoint_trees_that_a_claim_lists_are_restored(node):
    await node.inherited("step-1")
    job = node.add("a", checkpoints=[{"name": "step-1", "root": node.recorded[0].checkpoints.root}])
    await node.snapshots.restore(job)
    assert read(job.checkpoints_folder) == {"step-1": b"step-1"}


@pytest.mark.parametrize(
    ("how", "endings", "has_outputs"),
    [
        pytest.param({}, ["failed"], True, id="failed"),
        pytest.param({"exit_code": 0}, ["completed"], True, id="completed"),
        pytest.param({"reason": "preempted"}, ["stopped"], False, id="preempted"),
        pytest.param({"reason": "machine_restarted", "exit_code": None}, [], True, id="power cut"),
        pytest.param({"reason": "files_missing", "started_ms": None}, [], False, id="never started"),
    ],
)
async def test_files_kept_of_an_attempt_depend_on_its_outcome(node, how, endings, has_outputs):
    """The last snapshot is recorded even though no other node accepts a copy."""
    job, node.takes = node.add("a"), []
    (job.checkpoints_folder / "step").write_text("1")
    (job.outputs_folder / "model").write_text("1")
    await node.end(job, **how)
    assert ([snapshot.ending for snapshot in node.recorded], bool(job.outcome.outputs)) == (endings, has_outputs)


async def test_a_placeholder_in_a_declared_output_does_not_hide_the_files_written_elsewhere(node):
    job = node.add("a", output_paths=["checkpoints"], working_dir="0" * 64)
    (job.work / "checkpoints").mkdir(parents=True)
    (job.work / "checkpoints/.gitkeep").touch()
    await node.snapshots.restore(job)
    job.phase, job.started_ms = Phase.RUNNING, 5
    (job.work / "model.pt").write_text("weights")
    await node.end(job, exit_code=0)
    kept = [entry.path for entry in node.store.tree(Outputs.unpacked(job.outcome.outputs).root).entries]
    assert (kept, text_of(job.outcome.warnings)) == (
        [b"checkpoints/.gitkeep", b"model.pt"],
        "it did not write a declared output: 'checkpoints'",
    )


async def test_checkpoints_are_the_outputs_of_a_job_that_has_no_others(node):
    (node.add("a").checkpoints_folder / "model").write_text("1")
    await node.end(job := node.allocations.jobs["a", 1], exit_code=0)
    assert [entry.path for entry in node.store.tree(Outputs.unpacked(job.outcome.outputs).root).entries] == [b"model"]


async def test_job_completes_with_a_warning_if_no_node_takes_a_copy_of_its_outputs(node):
    job, node.takes = node.add("train"), []
    (job.outputs_folder / "model").write_text("weights")
    done = result_of(node.allocations, await node.end(job, exit_code=0), job)
    assert done.ok and done.outputs
    assert "only on n1, instead of 2 nodes (n2: its disk is full)" in done.error


@pytest.mark.parametrize("error", [OSError(28, "No space left on device"), RuntimeError("an internal error")])
async def test_attempt_fails_and_names_its_folder_if_its_outputs_cannot_be_stored(node, monkeypatch, error):
    def fail(*arguments, **options):
        raise error

    monkeypatch.setattr(job_files, "AGAIN_SECONDS", 0)
    monkeypatch.setattr(job_files, "outputs_of", fail)
    job = node.add("train")
    (job.outputs_folder / "model").write_text("weights")
    done = result_of(node.allocations, await node.end(job, exit_code=0), job)
    assert (done.ok, done.cause) == (False, "outputs_not_stored")
    assert f"{error.args[-1]}; its files are in {job.folder} on node n1" in done.error


async def test_leaving_node_copies_the_trees_of_its_last_snapshot_together_and_once(node):
    wanted, together = [], []

    async def replicate(root, copies=0, near=(), of=(), gang=()):
        wanted.append(copies)
        await asyncio.sleep(0)
        together.append(len(wanted))
        return TreeCopies(["n1", "n2"], copies, [])

    node.replicate = replicate
    node.stay.remove("n1")
    job = node.add("a")
    (job.checkpoints_folder / "last").write_text("last")
    await node.end(job, reason="drained")
    assert node.recorded and (wanted, together) == ([1, 1], [2, 2])


async def test_other_trees_of_a_snapshot_follow_the_whole_one_together(node):
    asked, together = [], []

    async def replicate(root, copies=0, near=(), of=(), gang=()):
        asked.append(root)
        await asyncio.sleep(0)
        together.append(len(asked))
        return TreeCopies(["n1", "n2"], copies, [])

    node.replicate = replicate
    job = node.add("a")
    (job.checkpoints_folder / "last").write_text("last")
    (job.outputs_folder / "model").write_text("model")
    await node.end(job, reason="drained")
    assert together[:3] == [1, 3, 3]


async def test_watcher_of_a_reported_attempt_is_freed_without_the_garbage_collector(node):
    job = node.add("a")
    (job.checkpoints_folder / "last").write_text("last")
    job.phase, job.started_ms = Phase.RUNNING, 5
    await node.snapshots.turn([job])
    await asyncio.sleep(0)  # the watch task starts
    is_freed = threading.Event()
    weakref.finalize(node.snapshots._attempts[job.key].watcher, is_freed.set)
    await node.end(job)
    node.snapshots.reported(job)
    assert await asyncio.to_thread(is_freed.wait, HUNG)


async def test_file_for_which_no_other_node_has_room_is_left_out_after_the_deadline(node, monkeypatch):
    async def replicate(root, *arguments, **options):
        fits = node.store.tree(root).size < LARGE_BYTES
        return TreeCopies(["n1", "n2"], 2, []) if fits else TreeCopies(["n1"], 2, [f"n2: {NO_ROOM} 8 MB of files"])

    monkeypatch.setattr(node, "replicate", replicate)
    monkeypatch.setattr(job_snapshots, "timing", SimpleNamespace(DEADLINE_SECONDS=0.0))
    job = node.add("a")
    (job.checkpoints_folder / "replay").write_bytes(b"1" * LARGE_BYTES)
    for name in ("first", "second"):
        await node.save(job, name=name)
    await node.turn()
    (snapshot,) = node.recorded
    assert {entry.path for entry in node.store.tree(snapshot.checkpoints.root).entries} == {b"first", b"second"}
    assert "replay' did not fit on any other node" in job.heartbeat.snapshot_problem


async def test_complete_snapshot_is_recorded_before_a_flawed_one_takes_its_place(node):
    job = node.add("a")
    (job.checkpoints_folder / "replay").write_bytes(b"1")
    await node.save(job, name="first")
    (await node.snapshots._attempt(job)).watcher.capture.rejected = frozenset([b"checkpoints/replay"])
    await node.save(job, name="second")
    await node.turn()
    assert [bool(snapshot.flaw) for snapshot in node.recorded] == [False, True]


async def test_snapshot_is_not_offered_on_one_copy_while_absent_nodes_may_return(node):
    job = node.add("a")
    node.takes, node.others, node.completion = [], list, Completion.WAITS
    await node.save(job, name="step-1")
    await node.turn()
    assert node.recorded == []
    node.completion = Completion.WARNS
    await node.save(job, name="step-2")
    await node.turn()
    assert [snapshot.name for snapshot in node.recorded] == ["step-2"]
