"""Reads single files of a tree from this node's store or from other nodes, without storing the tree here. Blocks."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress

from coordination.http.link import Address, Link, LinkBroken, LinkRefused
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer.content import digest_of
from p2p.transfer.download import Unavailable, fetch_tree
from p2p.transfer.parts import Parts
from p2p.transfer.tree import Entry, Tree


class TreeReader:
    """For one thread at a time. Every chunk is checked against its digest."""

    def __init__(self, root: str, store: Store, sources: Sequence[Address]) -> None:
        """`sources` are asked in this order for what the store lacks. Raises Unavailable."""
        self._store, self._sources = store, list(sources)
        self.tree = self._list(root)
        self._parts = Parts(self.tree)

    def _list(self, root: str) -> Tree:
        with suppress(Missing):
            return self._store.tree(root)
        return fetch_tree(root, self._sources)

    def content(self, entry: Entry) -> bytes:
        """All bytes of a file that is not empty. Raises Unavailable."""
        return b"".join(map(self._chunk, self._parts.of_objects([entry.object])))

    def _chunk(self, number: int) -> bytes:
        part, problems = self._parts[number], []
        with suppress(OSError):
            if (data := self._store.read_part(part)) is not None:
                return data
            problems.append("the copy on this node is damaged")
        for source in list(self._sources):
            try:
                with closing(Link(source)) as link, link.get(f"/trees/{self.tree.root}/parts?parts={number}") as body:
                    data = body.read(part.length)
                if digest_of(data) == part.digest:
                    return data
                problems.append(f"the copy on {source.node} is damaged")
            except (LinkBroken, LinkRefused) as error:
                problems.append(str(error))
            self._sources.remove(source)
        raise Unavailable("; ".join(problems) or "no node that can be reached has it")
