"""A tree stops counting as a copy when one of its files vanishes from the disk, and its other files stay."""

from __future__ import annotations

import os
import shutil

import pytest

from p2p.filestore import presence
from p2p.filestore.presence import PresenceCheck
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer import packs
from p2p.transfer.sending.scan import scan
from tests.unit.p2p.filestore.test_cleaner import HOUR, KeptStore
from tests.unit.p2p.filestore.test_packs import receive
from tests.unit.p2p.transfer.trees import in_memory

TREE, CONTENTS = in_memory(b"weights", b"notes")
FIRST, SECOND = CONTENTS


def truncate(path):
    path.chmod(0o600)
    os.truncate(path, 1)


@pytest.fixture
def node(tmp_path):
    node = KeptStore(tmp_path)
    node.store.add(TREE, CONTENTS, link=False)
    node.store.take_changes()
    return node


@pytest.mark.parametrize(
    ("pattern", "damage"),
    [
        ("objects/*/*", os.unlink),
        ("objects/*/*", truncate),
        ("objects/*", shutil.rmtree),
        ("objects", shutil.rmtree),
        ("trees/*", os.unlink),
        ("trees", shutil.rmtree),
        ("../store", shutil.rmtree),
    ],
)
def test_periodic_check_finds_the_loss_and_the_tree_can_arrive_again(node, pattern, damage):
    damage(next(node.store.folder.glob(pattern)).resolve())
    PresenceCheck(node.store).advance(1.0)
    assert node.store.take_changes() == ([], [TREE.root])
    assert node.store.lost == {TREE.root}
    node.cleaner.tidy()
    node.store.add(TREE, CONTENTS, link=False)
    assert Store(node.store.folder).verify(TREE.root)


@pytest.mark.parametrize("damage", [os.unlink, truncate])
def test_periodic_check_finds_the_loss_of_a_pack(tmp_path, monkeypatch, damage):
    monkeypatch.setattr(packs, "LEAST_OBJECTS", 2)
    (tmp_path / "source").mkdir()
    for name in ("one", "two"):
        (tmp_path / "source" / name).write_text(name)
    store = receive(Store(tmp_path / "store"), source := scan(tmp_path / "source"))
    damage(next(store.folder.glob("packs/*")))
    PresenceCheck(store).advance(1.0)
    assert not store.has(source.tree.root)
    assert receive(store, source).verify(source.tree.root)


@pytest.mark.parametrize(("is_urgent", "left"), [(False, [3, 2, 1, 0]), (True, [0, 0, 0, 0])])
def test_large_store_is_checked_within_a_day_and_at_once_after_a_loss(tmp_path, monkeypatch, is_urgent, left):
    monkeypatch.setattr(presence, "LEAST_FILES_PER_SECOND", 0.0)
    monkeypatch.setattr(presence, "PASS_SECONDS", 4.0)
    store = Store(tmp_path)
    store.add_whole([in_memory(b"%d" % number) for number in range(4)])
    shutil.rmtree(tmp_path / "objects")
    check = PresenceCheck(store)
    check.is_urgent = is_urgent
    assert [check.advance(1.0) or store.count for _ in range(4)] == left


def test_storing_a_tree_again_replaces_its_vanished_file(node):
    node.store.object_path(FIRST).unlink()
    node.store.add(TREE, CONTENTS, link=False)
    assert node.store.verify(TREE.root)


@pytest.mark.parametrize("damage", [os.unlink, truncate])
def test_read_of_a_vanished_file_drops_its_tree(node, damage):
    damage(node.store.object_path(FIRST))
    with pytest.raises(Missing):
        node.store.read_object(FIRST, len(CONTENTS[FIRST]))
    assert node.store.lost == {TREE.root}


def overwrite(path):
    path.chmod(0o600)
    path.write_bytes(b"x" * path.stat().st_size)


@pytest.mark.parametrize("damage", [os.unlink, truncate, overwrite])
def test_file_that_is_read_into_memory_is_verified(node, damage):
    entry = TREE.entries[0]
    assert node.store.read_file(entry) == CONTENTS[entry.object]
    damage(node.store.object_path(entry.object))
    with pytest.raises(Missing):
        node.store.read_file(entry)
    assert node.store.lost == {TREE.root}


def test_other_files_of_a_damaged_tree_stay_while_it_is_needed(node, tmp_path):
    node.store.object_path(FIRST).unlink()
    assert not node.store.check(TREE.root)
    node = KeptStore(tmp_path)  # a restart
    for needed in ({TREE.root}, set()):
        node.store.lost.clear()
        node.needed, node.later = needed, node.later + 2 * HOUR
        node.settle()
        node.cleaner.tidy()
        node.store.sweep(abandoned_seconds=-1.0)
        assert node.store.has_object(SECOND, len(CONTENTS[SECOND])) == bool(needed)
        assert node.store.lost == needed, "another node may have the file by now"


def test_tree_counts_again_when_its_file_is_back(node, tmp_path):
    node.store.object_path(FIRST).rename(tmp_path / "moved")
    assert not node.store.check(TREE.root)
    (tmp_path / "moved").rename(node.store.object_path(FIRST))
    assert node.store.restore()
    assert node.store.verify(TREE.root)


def test_arrival_starts_again_if_its_folder_has_vanished(node):
    tree, contents = in_memory(b"new")
    shutil.rmtree(node.store.receive(tree).folder)
    arrival = node.store.receive(tree)
    arrival.write(0, *contents.values())
    arrival.finish()
    assert node.store.verify(tree.root)
