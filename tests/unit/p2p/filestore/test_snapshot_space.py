"""A full node frees the space of old snapshots on demand."""

from __future__ import annotations

import shutil

import pytest

from config.settings import FileSettings
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.lost import LOST, Absence
from coordination.leader.snapshots.offers import CandidateSnapshot, OfferedSnapshots
from coordination.leader.snapshots.recorder import OldSnapshots
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.reads.files.spare_snapshots import Spare
from coordination.space.node_plan import spare_snapshots
from p2p.filestore.freeing.cleaner import StoreCleaner
from p2p.filestore.freeing.snapshot_space import SnapshotSpace
from p2p.transfer.sending.scan import scan
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.p2p.filestore.test_cleaner import KeptStore


class FullNode(KeptStore):
    """Has room for three trees and has them all. They were used just now."""

    def __init__(self, folder):
        super().__init__(folder)
        self.trees = [self.add(name) for name in "abc"]
        self.needed, self.superseded, self.spare = set(self.trees), [], []
        space = SnapshotSpace(self.store, old=self.old, give_up=self.give_up, needed=self.ask)
        settings = FileSettings(disk_share=3_500 / shutil.disk_usage(folder).total)
        self.cleaner = StoreCleaner(self.store, settings, self.ask, snapshots=space)
        self.cleaner.make_room(1)

    def old(self):
        self.ask([])
        return OldSnapshots(self.superseded, [Spare(c.SpareSnapshot(root, 1, 0), (root,)) for root in self.spare])

    def give_up(self, items):
        self.needed -= {item.id for item in items}


@pytest.fixture
def node(tmp_path):
    return FullNode(tmp_path)


def test_a_dropped_tree_frees_its_space_on_demand_even_without_a_leader(node):
    node.store.drop(node.trees[0])
    node.leads = False
    node.cleaner.make_room(1_000)
    assert node.store.used_bytes == 2_000


def test_a_superseded_snapshot_that_the_node_missed_goes_before_a_spare_one(node):
    missed, needed_again, spare = node.trees
    node.needed.remove(missed)
    node.superseded, node.spare = [missed, needed_again], [spare]
    node.cleaner.make_room(1_000)
    assert node.roots() == {needed_again, spare}


def test_spare_snapshots_give_way_only_as_far_as_that_helps(node):
    node.spare = node.trees[:2]
    with pytest.raises(OSError, match="no room"):
        node.cleaner.make_room(3_000)
    assert node.needed == set(node.trees)
    node.cleaner.make_room(1_000)
    assert node.roots() == node.needed == set(node.trees[1:])


def test_a_rejected_arrival_does_not_keep_the_files_that_it_shares(node, tmp_path):
    (tmp_path / "a" / "more").write_bytes(bytes(1_000))
    arrival = node.store.receive(scan(tmp_path / "a").tree)
    node.store.withdraw(arrival, untouched_since=arrival.touched_at)
    node.store.drop(node.trees[0])
    assert node.store.sweep() == 2_000


@pytest.mark.parametrize(
    ("snapshots", "chosen"),
    [
        ([{}, {"a": 10}, {"b": 10}], [1]),
        ([{"a": 1}, {"b": 10}], [1]),
        ([{"a": 10}, {"a": 10}, {"b": 10}], [0, 1]),
        ([{"a": 10}, {"b": 10}, {"a": 10}], [1]),
        ([{"a": 4}, {"a": 4, "b": 4}], []),
    ],
)
def test_only_snapshots_whose_content_is_freed_are_chosen(snapshots, chosen):
    assert spare_snapshots(snapshots, 10) == chosen


async def test_the_leader_lists_the_old_snapshots_that_a_node_still_has(tmp_path):
    leader, roots = LeaderWithWorkers(str(tmp_path / "state.db")), [letter * 64 for letter in "abc"]
    snapshots = leader.dispatcher.snapshots
    await leader.dispatcher.begin_term()
    leader.give("j", "n1")
    leader.apply(c.Begin(leader.clock.now, "n1", (c.Began("j", 1, leader.clock.now),)))
    for root in roots:
        candidate = CandidateSnapshot(1, Snapshot(Outputs(root, 1, 1)).packed(), 0, 0, 0)
        await snapshots.offer([OfferedSnapshots("j", 1, 0, 1, False, (candidate,))])
    leader.dispatcher.files.report(FilesReport("n2", "life", 1, tuple(roots), whole=True))
    assert await snapshots.old_on("n2") == ([roots[0]], [(("j", 0, 2), (roots[1],))])
    assert await snapshots.old_on("n3") == ([], [])
    leader.dispatcher.files.report(FilesReport("n2", "life", 2, (), (roots[2],)))
    leader.dispatcher.files.note_survey({roots[2]: Absence(LOST)}, set(), {})
    assert (await snapshots.old_on("n2")).spare == []
    leader.close()
