"""Transfers many small trees in one request, and stores them with one flush of the disk. Blocks.

Copying a tree on its own costs several requests and flushes, however small it is. That is too slow to replace a node
that holds thousands of small outputs. A *bundle* is a msgpack list with one ``[list of the tree, its parts in order]``
for each tree. It leaves out any tree that is large, absent or corrupt: such a tree is copied on its own.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import msgpack

from coordination.http.link import Link, LinkBroken
from p2p.filestore.store import Store
from p2p.transfer.incoming import BadPart, Missing, finish_together
from p2p.transfer.parts import Parts
from p2p.transfer.tree import BadTree, Tree, decode

MOST_TREES = 100  # their roots must fit in a request line of 8,000 characters
SMALL_BYTES, SMALL_FILES = 256 << 10, 32
MOST_BYTES = 2 * MOST_TREES * SMALL_BYTES  # a tree's list may be as large as its content


def pack(store: Store, roots: Iterable[str]) -> bytes:
    """Bundles those of these trees that are small and in the store."""
    trees = []
    for root in roots:
        held = store.find(root)
        if held is not None and held.size <= SMALL_BYTES and held.files <= SMALL_FILES:
            with suppress(Missing, OSError):
                tree = store.tree(root)
                if len(tree.raw) <= SMALL_BYTES // 2:
                    trees.append((tree.raw, _content(store, tree)))
    bundle: bytes = msgpack.packb(trees)
    return bundle


def pack_whole(store: Store, tree: Tree) -> bytes | None:
    """One tree as `p2p.transfer.listing` expects it. None if its content cannot be read."""
    try:
        packed: bytes = msgpack.packb((tree.raw, _content(store, tree)))
    except (Missing, OSError):
        return None
    return packed


def _content(store: Store, tree: Tree) -> bytes:
    return b"".join(store.content.read((id, 0, size) for id, size in Parts(tree).sizes().items()))


def download(link: Link, roots: Collection[str]) -> bytes:
    """Raises LinkBroken and LinkRefused."""
    with link.get(f"/trees?roots={','.join(roots)}") as response:
        bundle = response.read(MOST_BYTES + 1)
    if len(bundle) > MOST_BYTES:
        raise LinkBroken(f"{link.address.node}: its bundle is too large")
    return bundle


def unpack(store: Store, bundle: bytes, roots: Collection[str], make_room: Callable[[int], None]) -> None:
    """Adds the intact trees of the bundle that have one of these roots. Raises OSError if the disk is full."""
    try:
        trees = [(raw, memoryview(content)) for raw, content in msgpack.unpackb(bundle)]
    except (ValueError, TypeError, msgpack.UnpackException):
        return
    make_room(len(bundle))
    arrivals = []
    for raw, content in trees:
        with suppress(BadTree, BadPart, TypeError):
            tree = decode(raw)
            if tree.root in roots and not store.has(tree.root):
                arrival = store.receive(tree)
                arrival.write_all(range(len(arrival.parts)), content)
                arrivals.append(arrival)
    finish_together(store, arrivals)
