"""Transfers many small trees in one request, and stores them with one flush of the disk. Blocks.

Copying a tree on its own costs several requests and flushes, however small it is. That is too slow for the outputs of
short jobs (`pushes`), and to replace a node that holds thousands of them (`bulk_copies`).

A *bundle* is a msgpack list with one ``[list of the tree, its parts in order]`` for each tree.
It leaves out any tree that is large, absent or corrupt: such a tree is copied on its own.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import NamedTuple

import msgpack

from coordination.http.link import Link, LinkBroken
from coordination.queue.tables.files import Outputs
from p2p.filestore.storing.store import HeldTree, Store
from p2p.transfer.incoming import BadPart, Missing
from p2p.transfer.tree import BadTree, Tree, decode

log = logging.getLogger(__name__)

MOST_TREES = 100  # their roots must fit in a request line of 8,000 characters
SMALL_BYTES = 256 << 10
SMALL_FILES = 128
MOST_BYTES = 2 * MOST_TREES * SMALL_BYTES  # a tree's list may be as large as its content


class Unpacked(NamedTuple):
    roots: list[str]  # of the bundle's trees that are in the store now
    new_bytes: int  # of those that were not there before


def is_small(tree: HeldTree | Tree | Outputs) -> bool:
    return tree.size <= SMALL_BYTES and tree.files <= SMALL_FILES


def pack(store: Store, roots: Iterable[str]) -> bytes:
    """Bundles those of these trees that are small and in the store."""
    trees = []
    for root in roots:
        held = store.find(root)
        if held is not None and is_small(held):
            with suppress(Missing, OSError):
                tree = store.decoded(root) or store.tree(root)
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
    return b"".join(store.content.read((id, 0, size) for id, size in tree.object_sizes().items()))


def download(link: Link, roots: Collection[str]) -> bytes:
    """Raises LinkBroken and LinkRefused."""
    with link.get(f"/trees?roots={','.join(roots)}") as response:
        bundle = response.read(MOST_BYTES + 1)
    if len(bundle) > MOST_BYTES:
        raise LinkBroken(f"{link.address.node}: its bundle is too large")
    return bundle


def unpack(store: Store, bundle: bytes, roots: Collection[str] | None, make_room: Callable[[int], None]) -> Unpacked:
    """Adds the intact trees of the bundle, or only those with one of these `roots`. A tree that cannot be stored is
    left out, and its single copy reports the reason."""
    trees = [(tree, contents) for tree, contents in _decode(bundle) if roots is None or tree.root in roots]
    new = [tree for tree, _ in trees if not store.has(tree.root)]
    try:
        make_room(sum(tree.size for tree in new))
        store.add_whole(trees)
    except (BadPart, Missing, OSError) as error:
        log.info("a bundle of %d trees was not stored completely: %s", len(trees), error)
    store.restore(tree for tree, _ in trees)
    stored = [tree.root for tree, _ in trees if store.has(tree.root)]
    return Unpacked(stored, sum(tree.size for tree in new if store.has(tree.root)))


def _decode(bundle: bytes) -> list[tuple[Tree, dict[str, memoryview]]]:
    """The well-formed small trees, each with its unverified contents by object id."""
    try:
        items = [(raw, memoryview(content)) for raw, content in msgpack.unpackb(bundle, max_array_len=MOST_TREES)]
    except (ValueError, TypeError, msgpack.UnpackException):
        return []
    trees = []
    for raw, content in items:
        with suppress(BadTree, TypeError):
            tree = decode(raw)
            if is_small(tree):
                trees.append((tree, _split(tree, content)))
    return trees


def _split(tree: Tree, content: memoryview) -> dict[str, memoryview]:
    contents = {}
    offset = 0
    for id, size in tree.object_sizes().items():
        contents[id] = content[offset : offset + size]
        offset += size
    return contents
