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

from coordination.queue.tables.definition import FOLDERS
from coordination.reads.files.names import FileReads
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
    lines = (f"{root} {described.get(root, f'files {root[:12]}')}\n" for root in wanted)
    (content / TREE_LIST).write_text("".join(lines), encoding="utf-8")
    everywhere = frozenset(root for root, copies in wanted.items() if copies < 0)
    return QueueCopy(scan(content), taken.at_index, taken_at, everywhere)


def _wanted(reads: FileReads) -> Iterator[tuple[str, int]]:
    after = ""
    while page := reads.wanted_copies(after, PAGE):
        yield from page
        after = page[-1][0]


def _descriptions(db: apsw.Connection) -> dict[Any, Any]:
    """One description for each root. Later queries take precedence."""
    of_jobs = (
        ("output_times", "modification times of the outputs"),
        ("stored_logs", "logs"),
        ("needed_files", "inputs"),
        ("saved_files", "checkpoint"),
        ("attempt_trees", "earlier snapshot"),
        ("snapshot_trees", "snapshot"),
        ("outputs", "outputs"),
    )
    queries = [
        "SELECT json_extract(body, '$.job.working_dir'), 'working directory of schedule ' || name FROM schedules",
        f"SELECT root, 'folder ' || folder || ' of the applied jobs.yaml' FROM ({FOLDERS})",  # noqa: S608
        *(f"SELECT root, '{what} of job ' || id FROM {table} JOIN jobs USING (seq)" for table, what in of_jobs),  # noqa: S608
        "SELECT root, 'modification times of ' || name || '@' || version FROM version_times",
        "SELECT root, name || '@' || version FROM files",
    ]
    return {row[0]: row[1] for query in queries for row in db.execute(query)}
