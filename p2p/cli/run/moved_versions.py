"""Keeps the versions that a job displaces, each in the folder of its own run, and bounds their space. Blocks.

These folders are in `Ledger.earlier`, which git ignores. Otherwise a model from an ignored folder would become a file
that ``git add`` commits and ``submit`` uploads.

Beyond the limit the oldest are deleted, large files before small ones. A version stays if it was moved only just now,
or unless the cluster is seen to have it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import cache
from itertools import count

from coordination.wording import size_of
from p2p.cli.run.ledger import Brought, Ledger
from p2p.cli.run.local_project import LocalProject, copy, move, set_status
from p2p.transfer.tree import Entry

LIMIT_BYTES = 10 * 10**9
SMALL_BYTES = 10**6


class MovedVersions:
    """For one merge. `moved` has the place of each path in `Ledger.earlier`. `twins` are files of other runs that the
    job has written with the same content. Methods raise OSError."""

    def __init__(self, ledger: Ledger, local: LocalProject) -> None:
        self._ledger, self._local, self._earlier = ledger, local, LocalProject(ledger.earlier)
        self.moved: dict[str, str] = {}
        self.twins: dict[str, Brought] = {}

    def move(self, parts: Mapping[str, Brought]) -> None:
        """Moves a file, or a database with its side files, to the run that wrote the newest part."""
        folder = self._folder_for(parts, max(parts.values(), key=lambda owner: owner.mtime_ns).job)
        for path, owner in parts.items():
            move(self._ledger.top / path, self._earlier.top / folder / path)
            self._ledger.note_removal(path)
            self._note(path, folder, owner)

    def needed_twins(self) -> list[str]:
        """A checkpoint that has moved also needs the files that every run writes alike, such as its configuration."""
        jobs = {self._ledger.moved[place].job for place in self.moved.values()}
        return [path for path, owner in self.twins.items() if owner.job in jobs]

    def copy_twin(self, path: str) -> None:
        owner = self.twins[path]
        folder = self._folder_for([path], owner.job)
        copy(self._ledger.top / path, target := self._earlier.top / folder / path)
        set_status(target, None, owner.mtime_ns)
        self._note(path, folder, owner)

    def _folder_for(self, paths: Collection[str], job: str) -> str:
        """Another cluster may have had a job of the same number, and an earlier attach may have moved this version."""

        def fits(path: str, place: str) -> bool:
            return self._earlier.is_free(place) or self._earlier.content(place) == (self._local.content(path) or False)

        if not self.moved:
            self._earlier.top.mkdir(parents=True, exist_ok=True)
            (self._earlier.top / ".gitignore").write_text("*\n")
        folders = (f"{job}~{number}" if number > 1 else job for number in count(1))
        return next(folder for folder in folders if all(fits(path, f"{folder}/{path}") for path in paths))

    def _note(self, path: str, folder: str, owner: Brought) -> None:
        self.moved[path] = place = f"{folder}/{path}"
        self._ledger.moved[place] = owner


def trim(
    ledger: Ledger, newest: Collection[str], stored_by: Callable[[str], Collection[Entry]], name: Callable[..., str]
) -> Iterator[str]:
    """Yields the lines for the user. `stored_by` gives the files that the cluster has of a job, by its number, and
    `name` lists paths of the project. Call it within `Ledger.updated`."""
    earlier, deleted = LocalProject(ledger.earlier), dict[str, list[str]]()
    ledger.moved = {place: brought for place, brought in ledger.moved.items() if not earlier.is_free(place)}
    older = {place: ledger.moved[place] for place in ledger.moved.keys() - set(newest)}
    excess = sum(brought.size for brought in older.values()) - LIMIT_BYTES
    contents_of = cache(lambda job: {entry.content for entry in stored_by(job) if entry.is_file})
    for place in sorted(older, key=lambda place: (older[place].size < SMALL_BYTES, older[place].mtime_ns, place)):
        job, size = older[place].job, older[place].size
        if excess > 0 and contents_of(job) and earlier.content(place) in contents_of(job):
            with suppress(OSError):
                (earlier.top / place).unlink()
                del ledger.moved[place]
                deleted.setdefault(job, []).append(place.partition("/")[2])
                excess -= size
    limit = f"the versions in {earlier.top} exceed {size_of(LIMIT_BYTES)}"
    for job, paths in deleted.items():
        yield f"{limit}, so job {job}'s {name(paths)} was deleted there (the cluster has it: p2pctl run --attach {job})"
    if excess > 0:
        yield f"{limit}, and the cluster was not seen to have the rest; delete those that you do not need"
