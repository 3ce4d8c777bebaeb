"""The requests that a node makes for the versions of a window."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter

from __future__ import annotations

from collections import Counter

import pytest

from p2p.filestore import many_trees
from p2p.filestore.copying import bundles
from p2p.filestore.fetching import fetches
from p2p.transfer.download import Unavailable
from p2p.worker.inputs.window_copies import InputWindow
from p2p.worker.inputs.windows import Windows
from tests.unit.p2p.api.routes.test_copy_requests import pair  # noqa: F401 - a fixture


async def fetch(pair, roots):
    await Windows(pair.target, None, None).fetch([InputWindow("games", "new", list(enumerate(roots, 51)))])


async def test_small_versions_arrive_in_bundles_and_only_once(pair, monkeypatch):
    monkeypatch.setattr(many_trees, "MOST_TREES", 4)
    roots = [pair.new_tree(1_000) for _ in range(12)]
    await fetch(pair, [*roots[:10], roots[0]])
    assert Counter(pair.requests) == {"holders": 3, "tree": 3}
    used_at = pair.target.store.find(roots[0]).used_at
    await fetch(pair, roots)
    assert Counter(pair.requests) == {"holders": 4, "tree": 4}
    assert all(map(pair.target.store.has, roots))
    assert pair.target.fetches.bytes_fetched == 12 * 1_002
    assert pair.target.store.find(roots[0]).used_at > used_at


async def test_larger_versions_share_the_questions_about_their_holders(pair):
    roots = [pair.new_tree(bundles.SMALL_BYTES) for _ in range(10)]
    await fetch(pair, roots)
    assert pair.requests.count("holders") == 2
    assert all(map(pair.target.store.verify, roots))


async def test_untrusted_node_requests_no_bundle(pair):
    pair.target.give_bundle = None
    pair.target.peers.is_untrusted = True
    pair.target.peers.partners = lambda: pair.nodes.b.cluster.members()[:1]
    await fetch(pair, [root := pair.new_tree(10)])
    assert pair.target.store.has(root)


async def test_version_that_cannot_be_fetched_is_named(pair, monkeypatch):
    monkeypatch.setattr(fetches, "PATIENCE_SECONDS", 0)
    with pytest.raises(Unavailable, match=r"^games@52 cannot be fetched: "):
        await fetch(pair, [pair.new_tree(10), "e" * 64, pair.new_tree(10)])
