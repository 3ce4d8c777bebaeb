"""Which copies a leaving node makes, in which order, and what it reports as missing."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest

from coordination.leader.files.holders import ARCHIVE
from coordination.scheduling.copies import LEAVING, SPOT, CopyNode, StorageNodes
from p2p.cluster.network import Network
from p2p.filestore.copying.outgoing_copies import OutgoingCopies
from p2p.filestore.fetching import slowness
from p2p.filestore.leaving import evacuation
from p2p.filestore.leaving.evacuation import Evacuation, Shortfall
from p2p.filestore.storing.store import HeldTree

LONG_LIVED = {"a", "b"}


class Files:
    """A fake of the node's files and of the leader. Every tree is one file of 10 bytes."""

    def __init__(self, **holders: set[str]) -> None:
        self.having, self.full, self.given = holders, set[str](), list[tuple[str, str]]()
        self.store = self.leader = self
        self.settings = SimpleNamespace(copies=2)
        self.node, self.bundles = "me", []
        self.targets = self
        self.network = Network(self.node)
        self.outgoing = OutgoingCopies(self.network, self.give)
        self._idle = asyncio.Event()
        self.evacuation = Evacuation(cast(Any, self), self._idle.set)

    def held(self) -> list[HeldTree]:
        return [HeldTree(root, 10, 1, 0.0) for root in self.having]

    def find(self, root):
        return HeldTree(root, 10, 1, 0.0)

    def after_departure(self, staying):
        """The nodes whose names begin with "spot" are spot machines, and those with "far" are at another site."""
        names = ["me", *staying]
        links = slowness.of_targets(self.network, names)
        risks = {name: SPOT * name.startswith("spot") for name in staying} | {"me": LEAVING}
        sites = {name: "there" if name.startswith("far") else "here" for name in names}
        return StorageNodes({name: CopyNode(name, risks[name], sites[name], slowness=links[name]) for name in names})

    async def needed_files(self, roots: Sequence[str]) -> set[str]:
        return set(roots) - {"unneeded"}

    async def holders(self, roots: Sequence[str]) -> dict[str, list[str]]:
        return {root: ["me", *self.having[root]] for root in roots}

    async def give(self, root: str, node: str) -> str:
        if node in self.full:
            return f"{node}: no room"
        self.given.append((root, node))
        self.having[root].add(node)
        return ""

    async def give_bundle(self, roots, node):
        self.bundles.append(roots)
        small = {root for root in roots if root != "large"}
        for root in small:
            self.having[root].add(node)
        return small

    async def copy(self, staying: set[str]) -> Shortfall:
        """Run one round of copying and return the shortfall before it."""
        self._idle.clear()
        before = await self.evacuation.survey(staying)
        await self._idle.wait()
        return before


async def test_trees_with_the_fewest_copies_on_staying_nodes_go_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evacuation, "LIMITS", evacuation.LIMITS._replace(in_all=1))
    files = Files(half={"a"}, safe={"a", "b"}, unneeded=set(), with_leaver={"leaver"}, zero=set())
    assert await files.copy(LONG_LIVED) == Shortfall(files=3, bytes=30, trees=3, only_here=2)
    assert [root for root, _ in files.given] == ["with_leaver", "zero", "half", "with_leaver", "zero"]
    assert await files.evacuation.survey(LONG_LIVED) == Shortfall()


async def test_many_small_trees_are_copied_in_bundles() -> None:
    files = Files(large={"a"}, **{f"small{n}": {"a"} for n in range(250)})
    while await files.evacuation.survey(LONG_LIVED) != Shortfall():
        await asyncio.sleep(0)
    assert files.given == [("large", "b")]


@pytest.mark.parametrize("nodes", [2, 100])
async def test_bundles_begin_with_the_trees_that_no_staying_node_has(nodes: int) -> None:
    files = Files(**{f"small{n}": {"n0"} for n in range(250)}, without_copy=set())
    await files.copy({f"n{number}" for number in range(nodes)})
    assert files.bundles[0][0] == "without_copy"
    await files.evacuation.stop()


async def test_one_copy_is_enough_if_one_node_stays() -> None:
    assert await Files(tree={"a"}).evacuation.survey({"a"}) == Shortfall()


async def test_an_archived_tree_needs_no_copy() -> None:
    assert await Files(tree={ARCHIVE}).evacuation.survey(LONG_LIVED) == Shortfall()


async def test_nothing_is_safe_if_no_node_stays() -> None:
    assert (await Files(tree={"leaver"}).evacuation.survey(set())).only_here == 1


async def test_one_copy_goes_to_a_long_lived_node() -> None:
    files = Files(tree={"spot0"})
    await files.copy({f"spot{n}" for n in range(20)} | {"a"})
    assert files.given == [("tree", "a")]


@pytest.mark.parametrize("is_full", [False, True])
async def test_only_copy_at_this_site_goes_to_a_neighbour_unless_that_is_full(is_full) -> None:
    files, staying = Files(tree={"far1", "far2"}), {"a", "far1", "far2", "far3"}
    files.full = {"a"} if is_full else set()
    assert (await files.copy(staying)).trees == 1
    assert (await files.evacuation.survey(staying), files.given) == (Shortfall(), [] if is_full else [("tree", "a")])


async def test_full_node_is_skipped_and_reported_if_no_other_is_left() -> None:
    files = Files(tree={"a"})
    files.full = {"b"}
    await files.copy(LONG_LIVED)
    assert (await files.evacuation.survey(LONG_LIVED)).refusal == "b: no room"
    await files.evacuation.stop()
    while files.having["tree"] == {"a"}:
        await files.copy({*LONG_LIVED, "c"})
    assert files.given == [("tree", "c")]


@pytest.mark.parametrize(("fast_node", "target"), [("b", "b"), ("spot1", "a")])
async def test_slow_node_gets_copies_only_if_no_other_is_as_lasting(fast_node, target):
    files = Files(**{f"tree-{number}": {"spot0"} for number in range(4)})
    files.network.observe_transfer("me", "a", 10_000_000, 10)
    await files.copy({"spot0", "a", fast_node})
    assert {node for _, node in files.given} == {target}
