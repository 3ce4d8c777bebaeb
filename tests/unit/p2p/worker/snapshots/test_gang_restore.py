"""A gang's member receives only the files that it lacks, and its copies go where a restore is cheap."""

from __future__ import annotations

import asyncio
import os

import pytest

from coordination.leader.snapshots.offers import FUTILE
from coordination.leader.snapshots.recorder import SnapshotReceipt
from p2p.filestore.copying.awaited import TreeCopies
from p2p.filestore.storing.store import Store
from p2p.snapshots.restore import read_borrowed
from p2p.transfer.download import Unavailable
from p2p.transfer.sending.scan import scan
from p2p.worker.snapshots import restoring, snapshot_copies
from p2p.worker.snapshots.restoring import LEAST_BYTES
from tests.support.warning_texts import text_of
from tests.unit.p2p.snapshots.attempt import read
from tests.unit.p2p.worker.snapshots.test_job_snapshots import Node

SHARDS = [os.urandom(LEAST_BYTES), os.urandom(LEAST_BYTES)]


def write(folder, files):
    for path, data in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(data)


class Member(Node):
    """Counts the bytes that it gets from the store `remote`. No node has the trees in `lost`."""

    def __init__(self, folder):
        super().__init__(folder)
        self.folder, self.remote, self.received, self.lost = folder, Store(folder / "remote"), 0, set()
        self.holding = ["n2"]

    def snapshot(self, *members):
        """Each member is the files below its working directory."""
        roots = []
        for files in members:
            write(
                folder := self.folder / os.urandom(4).hex(),
                {f"declared/{path}": content for path, content in files.items()},
            )
            scanned = scan(folder)
            self.remote.add(scanned.tree, scanned.files, link=False)
            roots.append(scanned.tree.root)
        return {"members": [{"rank": rank, "root": root, "trees": [root]} for rank, root in enumerate(roots)]}

    def job(self, rank, *snapshots, hosts=("n1", "n2"), **fields):
        gang = {"rank": rank, "members": list(hosts)}
        return self.add("a", attempt=2, gang=gang, snapshots=snapshots, output_paths=["."], working_dir="0", **fields)

    async def holders(self, roots):
        return {root: self.holding for root in roots if root not in self.lost}

    async def data_bytes_of(self, root):
        return (await self.listed_anywhere(root)).size

    async def listed_anywhere(self, root):
        return self.remote.tree(root)

    async def ensure(self, root):
        if root in self.lost | self.away:
            raise Unavailable("no node has it")
        arrival = await self.run(self.store.receive, self.remote.tree(root))
        self.received += arrival.missing_bytes
        for id in arrival.missing_objects():
            arrival.write_all(list(arrival.parts.of_objects([id])), self.remote.object_path(id).read_bytes())
        arrival.finish()


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(restoring, "PATIENCE_SECONDS", 0)
    return Member(tmp_path)


@pytest.mark.parametrize(
    ("left", "lacking"), [(SHARDS[1], 0), (SHARDS[0], 1), (None, 1)], ids=["same", "other", "pipe"]
)
async def test_survivor_does_not_download_the_files_in_its_earlier_folder(node, left, lacking):
    job = node.job(0, node.snapshot({"c/0": SHARDS[0]}, {"c/1": SHARDS[1]}))
    write(earlier := job.folder.with_name("a.1") / "work", {"c/0": SHARDS[0]})
    write(earlier, {"c/1": left}) if left else os.mkfifo(earlier / "c/1")
    await restoring.restore(node, job, [])
    assert (node.received, read(job.work)) == (lacking * LEAST_BYTES, {"c/0": SHARDS[0], "c/1": SHARDS[1]})


async def test_trees_of_members_are_fetched_at_the_same_time(node):
    both, ensure = asyncio.Barrier(2), node.ensure

    async def together(root):
        await both.wait()
        await ensure(root)

    node.ensure = together
    async with asyncio.timeout(20):
        await restoring.restore(node, node.job(0, node.snapshot({"0": b"0"}, {"1": b"1"})), [])


async def test_member_with_own_restore_gets_its_files_and_keeps_the_uploaded_ones(node):
    snapshot = node.snapshot({"src/train.py": b"code", "c/0": SHARDS[0], "log": b"0"}, {"c/1": SHARDS[1], "log": b"1"})
    job = node.job(1, snapshot, restore="own")
    write(job.work, {"src/train.py": b"code", "log": b"uploaded", "deleted": b"by the job"})
    await restoring.restore(node, job, [])
    assert (node.received, read(job.work)) == (
        LEAST_BYTES + 1,
        {"src/train.py": b"code", "c/1": SHARDS[1], "log": b"1"},
    )
    assert {b"declared/src/train.py", b"declared/c/1"} & read_borrowed(job).keys() == {b"declared/src/train.py"}


async def test_member_with_own_restore_falls_back_when_another_members_files_are_lost(node):
    newest, older = node.snapshot({"0": b"new"}, {"1": b"new"}), node.snapshot({"0": b"old"}, {"1": b"old"})
    job, node.lost = node.job(1, newest, older, restore="own"), {newest["members"][0]["root"]}
    _, warnings = await restoring.restore(node, job, [])
    assert read(job.work) == {"1": b"old"}
    assert "from an older snapshot" in text_of(warnings)


async def test_member_with_own_restore_does_not_fall_back_if_its_files_are_lost_during_the_download(node):
    async def lose(root):
        node.lost.add(root)
        raise Unavailable("its node has died")

    job = node.job(1, node.snapshot({"0": b"new"}, {"1": b"new"}), node.snapshot({"0": b"old"}), restore="own")
    node.ensure = lose
    with pytest.raises(Unavailable, match="other ranks"):
        await restoring.restore(node, job, [])


@pytest.mark.parametrize(
    ("hosts", "outside", "places"),
    [("ab", "", "ba"), ("ab", "x", "xx"), ("abcd", "x", "xxda")],
)
async def test_copies_go_outside_the_gang_without_crowding_a_node(node, hosts, outside, places):
    node.stay, found = set(hosts + outside), []
    for rank, node.node in enumerate(hosts):
        job = node.add(node.node, gang={"rank": rank, "members": list(hosts)})
        found += await snapshot_copies.copy_places(node, job, [])
    assert "".join(found) == places


async def test_copy_goes_to_a_node_that_has_the_previous_or_the_restored_snapshot(node):
    node.stay, node.holding = {"n1", "n2", "n3", "n4"}, ["n1", "n2"]
    job = node.job(0, node.snapshot({"0": b"0"}, {"1": b"1"}))
    assert [await snapshot_copies.copy_places(node, job, previous) for previous in (["n1", "n4"], ["n1", "dead"])] == [
        ["n4"],
        ["n2"],
    ]


async def test_survivor_reports_its_result_without_copies_that_no_snapshot_can_use(node, monkeypatch, quick_retries):
    async def never(*_, **__):
        await asyncio.Event().wait()

    async def futile(offers):
        return SnapshotReceipt([0], 0, [FUTILE])

    monkeypatch.setattr("p2p.snapshots.doubts.rhythm.LONGEST_QUIET_SECONDS", 0)
    job, node.stay = node.job(0), {"n1", "n2"}
    await node.save(job, name="step-1")
    node.replicate, node.offer_snapshots = never, futile
    (job.checkpoints_folder / "step-2").write_text("step-2")
    async with asyncio.timeout(20):
        await node.end(job, reason="stale")
    assert job.outcome.outputs


async def test_next_snapshot_does_not_follow_an_outputs_tree_that_another_node_happens_to_have(node, monkeypatch):
    async def replicate(root, copies, near, of, gang):
        asked.update(near)
        is_shared = [entry.path for entry in node.store.tree(root).entries] == [b"config"]
        return TreeCopies(["n1", *(["n2"] if is_shared else near)], 2, [])

    monkeypatch.setattr("p2p.snapshots.doubts.rhythm.LONGEST_QUIET_SECONDS", 0)
    job, node.stay = node.job(0), {"n1", "n2", "n3"}
    node.replicate, asked = replicate, set()
    (job.outputs_folder / "config").write_text("the same on all ranks")
    await node.save(job, name="step-1")
    assert asked == {"n3"}
