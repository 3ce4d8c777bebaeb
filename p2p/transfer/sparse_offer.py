"""Tells the node that receives an upload how much of the tree is data, and finds out whether it takes sparse bodies."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from coordination.http.link import LinkRefused
from p2p.transfer.parts import Parts
from p2p.transfer.tree import Entry, Tree

UNKNOWN_PARAMETER = 422
LEAST_HOLE_SHARE = 0.1  # a file with fewer holes is streamed whole, because a sparse body is built in memory


class SparseOffer:
    """`data_bytes` measures a large file of the tree, and blocks. For a dense tree, the requests are the plain ones."""

    def __init__(self, tree: Tree, data_bytes: Callable[[Entry], int]) -> None:
        self._tree = tree
        self._sparse: dict[str, int] = {}  # the bytes of data, by object
        self._data_bytes = tree.size
        self.is_accepted = False  # by the node that has responded last
        for entry in tree.large_files:
            if (size := data_bytes(entry)) <= entry.size * (1 - LEAST_HOLE_SHARE):
                self._sparse[entry.object] = size
                self._data_bytes -= entry.size - size

    def post(self, post: Callable[[str, bytes], dict[str, Any]], path: str) -> dict[str, Any]:
        """Posts the tree's list to `path`, and returns the response."""
        self.is_accepted = False
        if self._sparse:
            try:
                response = post(f"{path}{'&' if '?' in path else '?'}data_bytes={self._data_bytes}", self._tree.raw)
            except LinkRefused as error:
                if error.status != UNKNOWN_PARAMETER:
                    raise
            else:
                self.is_accepted = bool(response.get("sparse"))
                return response
        return post(path, self._tree.raw)

    def applies_to(self, parts: Parts, numbers: Iterable[int]) -> bool:
        """Whether to send these parts as a sparse body."""
        return self.is_accepted and any(parts[number].object in self._sparse for number in numbers)

    def bytes_of(self, parts: Parts, numbers: Iterable[int]) -> int:
        """At most this much is sent for these parts."""
        if not self.is_accepted:
            return sum(parts.lengths[number] for number in numbers)
        lengths = Counter[str]()
        for number in numbers:
            lengths[parts[number].object] += parts.lengths[number]
        return sum(min(length, self._sparse.get(id, length)) for id, length in lengths.items())
