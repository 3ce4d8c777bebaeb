"""Tells the node that receives an upload how much of the tree is data, and chooses the parts to send without holes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from p2p.transfer.parts import Parts
from p2p.transfer.tree import Entry, Tree

LEAST_HOLE_SHARE = 0.1  # a file with fewer holes is streamed whole, because a sparse body is built in memory


class SparseOffer:
    """`data_bytes` measures a large file of the tree, and blocks. For a dense tree, the requests are the plain ones."""

    def __init__(self, tree: Tree, data_bytes: Callable[[Entry], int]) -> None:
        self._tree = tree
        self._sparse: dict[str, int] = {}  # the bytes of data, by object
        self._data_bytes = tree.size
        for entry in tree.large_files:
            if (size := data_bytes(entry)) <= entry.size * (1 - LEAST_HOLE_SHARE):
                self._sparse[entry.object] = size
                self._data_bytes -= entry.size - size

    @property
    def has_holes(self) -> bool:
        return bool(self._sparse)

    def post(self, post: Callable[[str, bytes], dict[str, Any]], path: str) -> dict[str, Any]:
        """Posts the tree's list to `path`, and returns the response."""
        if self._sparse:
            path += f"{'&' if '?' in path else '?'}data_bytes={self._data_bytes}"
        return post(path, self._tree.raw)

    def applies_to(self, parts: Parts, numbers: Iterable[int]) -> bool:
        """Whether to send these parts as a sparse body."""
        return any(parts[number].object in self._sparse for number in numbers)

    def bytes_of(self, parts: Parts, numbers: Iterable[int]) -> int:
        """At most this much is sent for these parts."""
        if not self._sparse:
            return sum(parts.lengths[number] for number in numbers)
        lengths = Counter[str]()
        for number in numbers:
            lengths[parts[number].object] += parts.lengths[number]
        return sum(min(length, self._sparse.get(id, length)) for id, length in lengths.items())
