"""Writes a tree as a folder. Blocks.

A tree is checked when it is decoded (`tree`): no path leads out, and nothing lies below a link. The folder is new and
nobody else's, so what is written here lands inside it.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from p2p.files.durable import delete
from p2p.files.tree import Entry, Tree

Write = Callable[[Entry, Path], None]


def unpack(tree: Tree, target: Path, write: Write) -> None:
    """Makes `target`, which must not be there: a folder, or the file if the tree is one. `write` puts a file's content
    at a path, with its permissions. It is there whole or not at all."""
    draft = target.with_name(f".{target.name}.part")
    delete(draft)
    draft.parent.mkdir(parents=True, exist_ok=True)
    try:
        if tree.is_single_file:
            write(tree.entries[0], draft)
        else:
            fill(tree, draft, write)
        if os.path.lexists(target):
            raise FileExistsError(f"{target} is there already")
        draft.rename(target)
    except BaseException:
        delete(draft)
        raise


def fill(tree: Tree, target: Path, write: Write) -> None:
    """The same for a folder that may be there and is empty; if it fails, what it has written stays."""
    target.mkdir(exist_ok=True)
    made = {b""}
    folders: list[tuple[Path, int]] = []
    for entry in tree.entries:
        path = target / os.fsdecode(entry.path)
        above = entry.path.rpartition(b"/")[0]
        if above not in made:
            path.parent.mkdir(parents=True, exist_ok=True)
            made.add(above)
        if entry.is_link:
            path.symlink_to(os.fsdecode(entry.content))
        elif entry.is_file:
            write(entry, path)
        else:
            path.mkdir(exist_ok=True)
            folders.append((path, entry.mode & 0o777))
    for path, mode in folders:
        path.chmod(mode)
