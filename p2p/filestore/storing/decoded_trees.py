"""Keeps recently used trees decoded. Every job of an array uses the same trees, and 20,000 entries take 0.1 s."""

from __future__ import annotations

from collections import OrderedDict

from p2p.transfer.tree import Tree

LARGE_ENTRIES = 1_000
MOST_OF_LARGE = 150_000  # entries in total
MOST_OF_SMALL = 5_000
OVERHEAD_ENTRIES = 5  # a tree itself takes as much memory as this many entries


class DecodedTrees:
    """Small trees have their own limit, so that the outputs of many jobs do not displace their environment. Only `get`
    is thread-safe."""

    def __init__(self) -> None:
        self._small = _Recent(MOST_OF_SMALL)
        self._large = _Recent(MOST_OF_LARGE)

    def get(self, root: str) -> Tree | None:
        return self._small.trees.get(root) or self._large.trees.get(root)

    def keep(self, tree: Tree) -> None:
        recent = self._large if _weight(tree) >= LARGE_ENTRIES else self._small
        recent.keep(tree)

    def discard(self, root: str) -> None:
        self._small.discard(root)
        self._large.discard(root)


class _Recent:
    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._weight = 0
        self.trees: OrderedDict[str, Tree] = OrderedDict()  # least recently used first

    def keep(self, tree: Tree) -> None:
        if tree.root in self.trees:
            self.trees.move_to_end(tree.root)
        elif _weight(tree) <= self._limit:
            self.trees[tree.root] = tree
            self._weight += _weight(tree)
            while self._weight > self._limit:
                self.discard(next(iter(self.trees)))

    def discard(self, root: str) -> None:
        if (tree := self.trees.pop(root, None)) is not None:
            self._weight -= _weight(tree)


def _weight(tree: Tree) -> int:
    """The entry of a huge file has many digests, so each 256 bytes count as at least one entry."""
    return max(len(tree.entries), len(tree.raw) // 256) + OVERHEAD_ENTRIES
