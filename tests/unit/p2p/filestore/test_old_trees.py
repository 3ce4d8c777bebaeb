"""Deleting replaced trees on several nodes."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from coordination.http.link import LinkRefused
from p2p.filestore.freeing import old_trees


@pytest.mark.parametrize(
    ("refused", "expected"),
    [
        ((), ["/trees/drop?roots=a,b"]),
        (("/trees/drop", "/trees/a/drop"), ["/trees/drop?roots=a,b", "/trees/a/drop", "/trees/b/drop"]),
    ],
    ids=["trusted", "untrusted"],
)
async def test_node_is_asked_once_for_all_unneeded_trees_unless_it_refuses(monkeypatch, refused, expected):
    posted = []

    def post(path):
        posted.append(path)
        if path.startswith(refused):
            raise LinkRefused(403, "not allowed")

    monkeypatch.setattr(old_trees, "Link", lambda address: SimpleNamespace(post=post, close=lambda: None))
    files = SimpleNamespace(
        store=SimpleNamespace(find=lambda root: None),
        run=asyncio.to_thread,
        holders_of_any=lambda roots: asyncio.sleep(0, ["n2"]),
        addresses=set,
    )
    trees = old_trees.OldTrees(files, lambda roots: asyncio.sleep(0, {"needed"}), is_in_use="used".__eq__)
    assert await trees.discard(["a", "b", "needed", "used"], ["n2"]) == {"needed", "used"}
    assert posted == expected
