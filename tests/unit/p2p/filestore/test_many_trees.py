"""The upkeep of a store depends on what has changed, and not on how many trees it holds."""

from __future__ import annotations

import os
import random

import pytest

from p2p.filestore.freeing import cleaner
from p2p.filestore.storing import flush
from p2p.filestore.storing.store import Store
from tests.unit.p2p.filestore.test_cleaner import HOUR, KeptStore
from tests.unit.p2p.filestore.test_growth import lines_run
from tests.unit.p2p.transfer.trees import in_memory


@pytest.fixture(autouse=True)
def _no_flushes(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda handle: None)
    monkeypatch.setattr(flush, "sync_file_system", lambda folder: None)


def fill(store, count):
    store.add_whole([in_memory(b"shared", b"%04d" % number) for number in range(count)])
    return store.roots()


def test_sweep_after_a_drop_does_not_grow_with_the_store(tmp_path):
    def lines(count):
        store = Store(tmp_path / str(count))
        roots = fill(store, count)
        store.sweep()
        store.drop(roots[0])
        return lines_run(store.sweep)

    assert lines(30) == lines(3)


def test_sweeps_leave_exactly_the_objects_of_the_remaining_trees(tmp_path):
    rng = random.Random(1)
    trees = [in_memory(*(b"%d" % rng.randrange(12) for _ in range(3))) for _ in range(8)]
    store = Store(tmp_path)
    for step in rng.choices(["add", "drop", "sweep", "keep", "restart", "damage"], [20, 20, 10, 3, 1, 1], k=400):
        tree, contents = rng.choice(trees)
        if step == "add":
            store.add_whole([(tree, contents)])
        elif step == "drop":
            store.drop(tree.root)
        elif step == "keep":
            store.sweep(keep=contents)
        elif step == "restart":
            store = Store(tmp_path)
        elif step == "damage":
            for path in tmp_path.glob("trash/*"):
                path.write_bytes(tree.raw)
        else:
            sizes = {id: size for root in store.roots() for id, size in store.tree(root).object_sizes().items()}
            assert store.sweep() == sum(sizes.values())
            assert dict(store.objects()) == sizes
            assert not list(tmp_path.glob("trash/*"))


def test_changes_are_reported_once_by_their_last_state(tmp_path):
    store = Store(tmp_path)
    kept, dropped = fill(store, 2)
    store.drop(dropped)
    assert store.take_changes() == ([kept], [dropped])
    assert store.take_changes() == ([], [])


def test_large_store_starts_without_a_sweep_and_frees_its_garbage_on_demand(tmp_path, monkeypatch):
    monkeypatch.setattr(cleaner, "FEW_TREES", 1)
    before = KeptStore(tmp_path)
    roots = [before.add(name) for name in "abc"]
    before.store.drop(roots[0])
    node = KeptStore(tmp_path, room=10_000)
    node.cleaner.tidy()
    assert node.store.used_bytes == 3_000
    node.cleaner.make_room(7_500)
    assert node.store.used_bytes == 2_000


def test_damaged_list_that_nobody_reads_is_found_within_a_day(tmp_path):
    node = KeptStore(tmp_path)
    node.needed = {node.add("a")}
    node.cleaner.tidy()
    next(node.store.folder.glob("trees/*")).write_bytes(b"damaged")
    node.later = 24 * HOUR
    node.cleaner.tidy()
    assert node.store.lost == node.needed


def test_turn_asks_about_one_page_unless_it_finds_trees_to_delete(tmp_path, monkeypatch):
    monkeypatch.setattr(cleaner, "ASK_AT_ONCE", 4)
    node = KeptStore(tmp_path)
    roots = fill(node.store, 20)
    node.needed = set(roots[8:])
    node.later = 25 * HOUR
    node.settle()
    assert [node.cleaner.tidy() for _ in range(3)] == [0, 0, 8]
    assert node.roots() == node.needed
