"""A consistent copy of the queue, as a tree of two files. Blocks.

``state.db`` is the queue at one journal index. ``trees.txt`` has a line for each tree that this state names: the root,
a space, and a description for error messages.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import apsw

from coordination.queue.tables.tree_refs import TREE_REFS
from coordination.reads.files.names import FileReads
from coordination.reads.files.owners import Owner
from p2p.filestore.backup.save import STATE, TREE_LIST
from p2p.raft.journal import snapshot
from p2p.transfer.durable import delete
from p2p.transfer.sending.scan import Scanned, scan

PAGE = 10_000


class QueueCopy(NamedTuple):
    """`everywhere` has the roots of the trees that must be on every node."""

    files: Scanned
    applied: int
    taken_at: float
    everywhere: frozenset[str]


def copy_queue(state: Path, folder: Path) -> QueueCopy:
    """Copy the live database `state` into `folder`, which is replaced. Raises OSError if the disk is full."""
    delete(folder)
    content = folder / "content"
    for path in (folder, content):
        path.mkdir(mode=0o700)
    taken_at = time.time()
    taken = snapshot.take(state, folder)
    copy = taken.path.replace(content / STATE)
    flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    with closing(apsw.Connection(f"{copy.resolve().as_uri()}?immutable=1", flags=flags)) as db:
        wanted, described = dict(_wanted(FileReads(db.execute))), _descriptions(db)
    lines = (f"{root} {described[root]}\n" for root in wanted)
    (content / TREE_LIST).write_text("".join(lines), encoding="utf-8")
    everywhere = frozenset(root for root, copies in wanted.items() if copies < 0)
    return QueueCopy(scan(content), taken.at_index, taken_at, everywhere)


def _wanted(reads: FileReads) -> Iterator[tuple[str, int]]:
    after = ""
    while page := reads.wanted_copies(after, PAGE):
        yield from page
        after = page[-1][0]


def _descriptions(db: apsw.Connection) -> dict[str, str]:
    """The most important reference to each root."""
    described: dict[str, str] = {}
    rows: Any = db.execute(f"SELECT role, owner, root, seq FROM {TREE_REFS}")  # noqa: S608 - a constant
    for role, owner, root, seq in rows:
        described.setdefault(root, f"{role} of job {owner}" if seq else str(Owner(role, owner, root)))
    return described
