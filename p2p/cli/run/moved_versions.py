"""Bounds the space of the versions that later runs have moved into the folders of their own runs. Blocks.

Beyond the limit the oldest are deleted, large files before small ones. A version stays if the user has changed it, if
it was moved only just now, or unless the cluster is seen to have it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache

from coordination.wording import size_of
from p2p.cli.run.ledger import Ledger
from p2p.cli.run.local_project import LocalProject
from p2p.transfer.tree import Entry

LIMIT_BYTES = 10 * 10**9
SMALL_BYTES = 10**6


def trim(
    ledger: Ledger, newest: Collection[str], stored_by: Callable[[str], Collection[Entry]], name: Callable[..., str]
) -> Iterator[str]:
    """Yields the lines for the user. `stored_by` gives the files that the cluster has of a job, by its number, and
    `name` lists paths. Call it within `Ledger.updated`."""
    older = {path: ledger.files[path] for path in ledger.moved - set(newest) if ledger.is_unchanged(path)}
    excess = sum(brought.size for brought in older.values()) - LIMIT_BYTES
    local, deleted = LocalProject(ledger.top), dict[str, list[str]]()
    contents_of = cache(lambda job: {entry.content for entry in stored_by(job) if entry.is_file})
    for path in sorted(older, key=lambda path: (older[path].size < SMALL_BYTES, older[path].mtime_ns, path)):
        job, size = older[path].job, older[path].size
        if excess > 0 and contents_of(job) and local.content(path) in contents_of(job):
            with suppress(OSError):
                (ledger.top / path).unlink()
                ledger.forget(path)
                deleted.setdefault(job, []).append(path)
                excess -= size
    limit = f"earlier versions exceed {size_of(LIMIT_BYTES)}"
    for job, paths in deleted.items():
        yield f"{limit}, so these were deleted here: {name(paths)} (the cluster has them: p2pctl run --attach {job})"
    if excess > 0:
        yield f"{limit}, and the cluster no longer has them; delete those in p2p-runs that you do not need"
