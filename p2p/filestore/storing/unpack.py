"""Writes a tree to a new folder. Blocks.

Decoding has checked that no path escapes the folder or passes through a link (`p2p.transfer.tree`).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from p2p.transfer.durable import delete
from p2p.transfer.tree import Entry, Tree

Write = Callable[[Entry, Path], None]


def unpack(tree: Tree, target: Path, write: Write) -> None:
    """Atomically creates `target`, a folder or a single file. `write` writes one file with its permissions."""
    draft = target.with_name(f".{target.name}.part")
    delete(draft)
    draft.parent.mkdir(parents=True, exist_ok=True)
    try:
        if tree.is_single_file:
            write(tree.entries[0], draft)
        else:
            fill(tree, draft, write)
        if os.path.lexists(target):
            raise FileExistsError(f"{target} already exists")
        draft.rename(target)
    except BaseException:
        delete(draft)
        raise


def fill(tree: Tree, target: Path, write: Write) -> None:
    """Like `unpack`, but into a new or empty folder, and without cleanup after a failure."""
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
