"""The tree that a job receives of a gang has the layout of ``p2pctl fetch``."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.filestore.storing.store import Store
from p2p.transfer.sending.scan import scan
from p2p.worker.inputs.source_trees import combine

MERGED = {"model", "d/shard", "rank-1/model"}


@pytest.mark.parametrize(
    ("rank_folders", "paths"), [(False, MERGED), (True, MERGED | {"rank-0/model", "rank-0/d", "rank-1/d/shard"})]
)
def test_ranks_are_merged_below_the_folder_of_their_member(tmp_path: Path, rank_folders: bool, paths: set[str]) -> None:
    store, roots = Store(tmp_path / "store"), {}
    for rank in "01":
        (tmp_path / rank / "d").mkdir(parents=True)  # it stays empty in rank 0
        for name in ("model", "d/shard")[: 1 + int(rank)]:
            (tmp_path / rank / name).write_text(rank)
        scanned = scan(tmp_path / rank)
        store.add(scanned.tree, scanned.files, link=False)
        roots[rank] = scanned.tree.root
    tree = store.tree(combine(store, {"7": roots}, rank_folders))
    assert {entry.path.decode() for entry in tree.entries} == {f"7/{path}" for path in paths}
    first = next(entry for entry in tree.entries if entry.path == b"7/model")
    assert store.object_path(first.object).read_text() == "0"
