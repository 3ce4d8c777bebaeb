"""Before a node gives up its copy of a tree, it asks another node over HTTP."""

from __future__ import annotations

import pytest

from config.settings import FileSettings
from p2p.filestore.freeing.cleaner import StoreCleaner
from p2p.filestore.freeing.job_room import KEPT, JobRoom
from p2p.filestore.storing.store import Store
from tests.unit.p2p.transfer.sources import serving


@pytest.mark.parametrize("is_kept", [True, False])
def test_tree_is_given_up_only_if_another_node_keeps_it(tmp_path, is_kept):
    with serving(tmp_path / "other", {"model": b"weights"}) as other:
        other.headers = {KEPT: "1"} if is_kept else {}
        store = Store(tmp_path / "ours")
        store.add(other.tree, {other.tree.entries[0].object: b"weights"}, link=False)
        cleaner = StoreCleaner(store, FileSettings(), set, reserve_bytes=0)
        room = JobRoom(store, cleaner, lambda root, apart_from: [other.address], 0)
        assert room.give_up(other.tree.root) is is_kept
        assert store.has(other.tree.root) is not is_kept
