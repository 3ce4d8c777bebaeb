"""Moves the versions that a job displaces into the folders of their own runs, and bounds their space. Blocks.

Beyond the limit the oldest are deleted, large files before small ones. A version stays if the user has changed it, if
it was moved only just now, or unless the cluster is seen to have it.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache

from coordination.wording import size_of
from p2p.cli.run.ledger import Brought, Ledger
from p2p.cli.run.local_project import LocalProject, move, set_status
from p2p.cli.run.run_folders import RUNS, RunFolders
from p2p.transfer.tree import Entry

LIMIT_BYTES = 10 * 10**9
SMALL_BYTES = 10**6


class MovedVersions:
    """For one merge. `moved` has where each version has gone. `twins` are files of other runs that the job has written
    with the same content. Methods raise OSError."""

    def __init__(self, ledger: Ledger, local: LocalProject, folders: RunFolders) -> None:
        self._ledger, self._local, self._folders = ledger, local, folders
        self.moved: dict[str, str] = {}
        self.twins: dict[str, Brought] = {}

    def move(self, path: str, owner: Brought, job: str) -> None:
        place = self._place(path, job)
        move(self._ledger.top / path, self._ledger.top / place)
        self._ledger.note_removal(path)
        self._note(path, place, owner)

    def needed_twins(self) -> list[str]:
        """A checkpoint that has moved also needs the files that every run writes alike, such as its configuration."""
        jobs = {self._ledger.files[place].job for place in self.moved.values()}
        return [path for path, owner in self.twins.items() if owner.job in jobs]

    def copy_twin(self, path: str) -> None:
        owner = self.twins[path]
        target = self._ledger.top / (place := self._place(path, owner.job))
        if not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(self._ledger.top / path, target)
            set_status(target, None, owner.mtime_ns)
        self._note(path, place, owner)

    def _place(self, path: str, job: str) -> str:
        """An earlier attach may have put this version there already."""

        def fits(place: str) -> bool:
            return self._folders.is_free(place) or self._local.content(place) == (self._local.content(path) or False)

        return next(filter(fits, self._folders.places(path, job)))

    def _note(self, path: str, place: str, owner: Brought) -> None:
        self._ledger.note(place, owner._replace(folder=place.partition(RUNS)[0].rstrip("/"), is_apart=True))
        self._ledger.moved.add(place)
        self.moved[path] = place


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
