"""Stores the modification times of an attempt's outputs (`p2p.transfer.times`). Blocks."""

from __future__ import annotations

from coordination.jobs.values import file_times
from p2p.filestore.storing.store import Store
from p2p.transfer import times
from p2p.transfer.times import Times
from p2p.transfer.tree import Tree


def text_of(tree: Tree, of_entries: Times, store: Store) -> str:
    """The text for the attempt's result. The tree that it may name is added to the store. Raises OSError."""
    if not tree.entries:
        return ""
    raw = times.pack(tree, of_entries)
    if (text := times.as_text(raw)) is not None:
        return text
    holder = times.as_tree(raw)
    store.add(holder, {holder.entries[0].object: raw}, link=False)
    return file_times.TREE + holder.root
