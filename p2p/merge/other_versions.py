"""Keeps the version of a file that does not get its path in the project. Blocks.

When two versions want one path, both are kept, because either may be the only copy. Which one gives way is decided by
`plan`, and `three_way` then takes it to one of two places.

`MovedVersions` keeps the local versions that a job replaces or deletes. Another run's version that the job did not see
is in a folder with the number of that run. Any other is in ``before-NUMBER``, with the number of the job. These folders
are in `ProjectLedger.earlier`, which git ignores. Otherwise a model from an ignored folder would become a file that
``git add`` commits and ``submit`` uploads. After a merge, `trim` deletes the oldest versions beyond the limits, large
files before small ones. It deletes a version only if the cluster is seen to have it, and never one that has just moved.

`RunFolders` places the job's versions that cannot go where the program wrote them, in ``p2p-runs/NUMBER``. That folder
is in the one where the job starts, or at the top of the project for a path above that. Each member of an array has a
subfolder. Paths are relative to the top, with slashes.
"""

from __future__ import annotations

import posixpath
import re
import stat
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache
from itertools import count
from pathlib import Path

from coordination.wording import size_of
from p2p.merge import databases
from p2p.merge.ledger import Brought, ProjectLedger
from p2p.merge.local_project import LocalProject, copy, move, set_status
from p2p.transfer.holes import LEAST_BYTES, data_bytes_at
from p2p.transfer.tree import Entry

LIMIT_BYTES = 10 * 10**9
MOST_FILES = 50_000  # each has a row in the ledger, which every run reads
SMALL_BYTES = 10**6
BEFORE = "before-"
RUNS = "p2p-runs"
_RUN_FOLDER = re.compile(rf"((?:.*?/)??{RUNS}/[^/]+)(/\d+(?=/))?", re.DOTALL)


class MovedVersions:
    """For one merge. A *place* is a path in `ProjectLedger.earlier`. Methods raise OSError."""

    def __init__(self, ledger: ProjectLedger, local: LocalProject) -> None:
        self._ledger = ledger
        self._local = local
        self._earlier = LocalProject(ledger.earlier)
        self._is_prepared = False

    def folder_for(self, paths: Collection[str], name: str) -> str:
        """Another cluster may have had a job of the same number, and an earlier attach may have moved this version."""

        def fits(path: str, place: str) -> bool:
            return self._earlier.is_free(place) or self._earlier.content(place) == (self._local.content(path) or False)

        if not self._is_prepared:
            self._earlier.top.mkdir(parents=True, exist_ok=True)
            (self._earlier.top / ".gitignore").write_text("*\n")
            self._is_prepared = True
        folders = (f"{name}~{number}" if number > 1 else name for number in count(1))
        folder = next(folder for folder in folders if all(fits(path, f"{folder}/{path}") for path in paths))
        (self._earlier.top / folder).mkdir(mode=0o700, exist_ok=True)  # the files may come from a private folder
        return folder

    def move(self, path: str, folder: str, owner: Brought, *, by_link: bool) -> str:
        """Returns the place. With `by_link`, the file may also stay in the project, for the caller to replace."""
        place = f"{folder}/{path}"
        source = self._ledger.top / path
        target = self._earlier.top / place
        status = source.lstat()
        target.unlink(missing_ok=True)  # an equal copy; a rename does nothing if that is a hard link
        if not (by_link and stat.S_ISREG(status.st_mode) and _try_link(source, target)):
            move(source, target)
        self._ledger.moved[place] = owner._replace(size=status.st_size)
        return place

    def move_back(self, path: str, place: str) -> None:
        source = self._earlier.top / place
        target = self._ledger.top / path
        if self._local.is_free(path):
            move(source, target)
        elif source.samefile(target):
            source.unlink()
        else:
            return
        del self._ledger.moved[place]

    def has_since(self, place: str, time_ns: int) -> bool:
        status = self._earlier.status(place)
        return status is not None and status.st_ctime_ns >= time_ns

    def copy(self, path: str, owner: Brought) -> str:
        """Returns the place."""
        place = f"{self.folder_for([path], owner.job)}/{path}"
        copy(self._ledger.top / path, self._earlier.top / place)
        set_status(self._earlier.top / place, None, owner.mtime_ns)
        self._ledger.moved[place] = owner
        return place


def _try_link(source: Path, target: Path) -> bool:
    with suppress(OSError):
        target.parent.mkdir(parents=True, exist_ok=True)
        target.hardlink_to(source)
        return True
    return False


def trim(
    ledger: ProjectLedger,
    newest: Collection[str],
    stored_by: Callable[[str], Collection[Entry]],
    name: Callable[..., str],
) -> Iterator[str]:
    """Yields the lines for the user. `stored_by` gives the files that the cluster has of a job, by its number, and
    `name` lists paths of the project. Call it within `ProjectLedger.updated`."""
    if len(ledger.moved) <= MOST_FILES and sum(brought.size for brought in ledger.moved.values()) <= LIMIT_BYTES:
        return
    older = _OlderVersions(ledger, newest, stored_by)
    oldest_first = sorted(older.files, key=lambda place: (older.files[place].mtime_ns, place))
    for place in sorted(oldest_first, key=lambda place: older.files[place].size < SMALL_BYTES):
        if older.size > LIMIT_BYTES:
            older.delete_if_stored(place)
    for place in oldest_first:
        if len(older.files) > MOST_FILES:
            older.delete_if_stored(place)
    limit = f"the versions in {ledger.earlier} exceed {size_of(LIMIT_BYTES)} or {MOST_FILES:,} files"
    for (job, is_upload), paths in older.deleted.items():
        command = f"p2pctl fetch --code {job} DIR" if is_upload else f"p2pctl run --attach {job}"
        yield f"{limit}, so job {job}'s {name(paths)} was deleted there (the cluster has it: {command})"
    if older.size > LIMIT_BYTES or len(older.files) > MOST_FILES:
        yield f"{limit}, and the cluster was not seen to have the rest; delete those that you do not need"


def _space(path: Path, size: int) -> int:
    if size >= LEAST_BYTES:
        with suppress(OSError):
            return min(data_bytes_at(path), size)
    return size


class _OlderVersions:
    """`deleted` has paths of the project, by their job and by whether they are from its upload."""

    def __init__(
        self, ledger: ProjectLedger, newest: Collection[str], stored_by: Callable[[str], Collection[Entry]]
    ) -> None:
        self._ledger = ledger
        self._earlier = LocalProject(ledger.earlier)
        self._stored = cache(lambda job: {entry.content: entry.size for entry in stored_by(job) if entry.is_file})
        self._sizes = cache(lambda job: set(self._stored(job).values()))
        ledger.moved = {place: brought for place, brought in ledger.moved.items() if not self._earlier.is_free(place)}
        self.files = {place: ledger.moved[place] for place in ledger.moved.keys() - set(newest)}
        self._space = {place: _space(self._earlier.top / place, brought.size) for place, brought in self.files.items()}
        self.size = sum(self._space.values())
        self.deleted: dict[tuple[str, bool], list[str]] = {}

    def delete_if_stored(self, place: str) -> None:
        """A log that exists only here is useless without its database, so both stay."""
        group = [member for member in databases.members(databases.main_file(place)) if member in self._ledger.moved]
        if not all(map(self._is_stored, group)):
            return
        for member in group:
            with suppress(OSError):
                (self._earlier.top / member).unlink()
                brought = self.files.pop(member)
                del self._ledger.moved[member]
                self.size -= self._space[member]
                self.deleted.setdefault((brought.job, member.startswith(BEFORE)), []).append(member.partition("/")[2])

    def _is_stored(self, place: str) -> bool:
        brought = self.files.get(place)
        if brought is None or brought.size not in self._sizes(brought.job):  # this saves reading it
            return False
        return self._earlier.content(place) in self._stored(brought.job)


# -- the folders of runs -----------------------------------------------------------------------------------------------


class RunFolders:
    """For a job that starts in `start`. `RUNS` is in `beside`, which differs only if an array's members start apart."""

    def __init__(self, top: Path, start: str, beside: str) -> None:
        self._top, self._start, self._beside = top, start, beside

    def place(self, path: str, folder: str) -> str:
        """Where the version of a path goes in this folder of `RUNS`."""
        is_above = self._start and not path.startswith(f"{self._start}/")
        if is_above or LocalProject(self._top).obstacle_above(f"{self._beside}/{RUNS}"):
            return f"{RUNS}/{folder}/{path}"
        return posixpath.join(self._beside, RUNS, folder, path.removeprefix(f"{self._start}/"))

    def places(self, path: str, folder: str) -> Iterator[str]:
        """`place`, and then its alternatives. Another cluster may have had a job of the same number."""
        return (self.place(path, f"{folder}~{number}" if number > 1 else folder) for number in count(1))

    def is_free(self, place: str) -> bool:
        """The user may have made `RUNS` a link to a larger disk."""
        above, _, below = place.partition(f"{RUNS}/")
        return LocalProject(self._top / above / RUNS).is_free(below)


def run_folder_of(place: str, *, of_member: bool = False) -> str:
    """The run's folder that has this path. With `of_member`, its numbered subfolder if there is one."""
    found = _RUN_FOLDER.match(place)
    return place if found is None else found[0] if of_member else found[1]
