"""Finds the files that an attempt has written outside the places that are kept (docs/internals/runner.md). Blocks.

The kernel does not record who wrote a file. A file counts if it belongs to the job's user, changed during the attempt,
is open in no other process, and is connected with the job: the job had it or a file beside it open, names it or a
directory above it, or was alone in the private directory that has it. The result only chooses a warning, and
the exit code of ``p2pctl run``.
"""

# ruff: noqa: PTH112, PTH113, PTH116, PTH119, PTH120 - paths are strings, because there are many and Path raises EACCES
from __future__ import annotations

import os
import re
import stat
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from coordination.migrations import attempt_folder
from p2p.job_folder.folder_layout import TEMPORARY
from p2p.snapshots.names import is_weights
from p2p.system.reach import is_within
from p2p.transfer.sending.choose import MARKS, NEVER_SENT, OF_A_NODE
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement.site import TMP, VAR_TMP
from p2p.worker.machine import job_environment
from p2p.worker.outputs import named_paths
from p2p.worker.outputs.changes import MANIFEST, strays

# The limits of paths and of unchanged entries are multiplied by the effort: the attempt's seconds, up to `MOST_EFFORT`.
MOST_PATHS, MOST_UNCHANGED, MOST_UNCHANGED_BELOW_PATH, MOST_EFFORT = 100, 1_000, 250, 30
MOST_FILES, MOST_NEIGHBOURS = 100_000, 10_000
START_SLACK_NS, END_SLACK_NS = 1_000_000_000, 20_000_000
_SYSTEM = (
    "/bin", "/boot", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys", "/usr", "/var/cache",
    "/var/log",
)  # fmt: skip
_SCRATCH = re.compile(
    r"\..*|(.*[_.-])?(?i:caches?)([_.-].*)?|(torchinductor|hsperfdata|torchelastic|tmpxft)_.*|torch_extensions|pymp-.*|"
    r"pip-.*|ray|dask-\w+-space.*|(site|dist)-packages|node_modules|__pycache__|p2p-jobs-\w+|"
    r".*\.(py|pyc|sh|ipynb|lock|pid|swp)|.*~",
    re.DOTALL,
)
_RANDOM = re.compile(r"(?:^|/)tmp(?!_[a-z]+\b)(?:\w{8}|\.\w{10})\b")  # of tempfile and mktemp
_ATTEMPT = re.compile(r".+\.[0-9]+")
_FIRST_WORD = re.compile(r"[A-Za-z]*")


class OutsideFile(NamedTuple):
    path: str  # on the host, without links
    size: int
    start: str  # the file itself, or the directory above it at which the search began


def is_scratch(path: str) -> bool:
    """Whether a relative path looks like that of a cache, of software or of a library's temporary file."""
    return any(map(_SCRATCH.fullmatch, filter(None, path.split("/"))))


def is_temporary(path: str, *, has_ended: bool = True) -> bool:
    """Whether a relative path has a random name. Weights that are left under such a name may still be a result."""
    return _RANDOM.search(path) is not None and not (has_ended and is_weights(os.fsencode(path)))


class Search:
    """One search, for an attempt that has run until `until_ms`. Call `files` on the job's behalf."""

    def __init__(self, job: LocalJob, until_ms: int) -> None:
        self._job, self._until_ns = job, until_ms * 1_000_000 + END_SLACK_NS
        self._effort = min(max((until_ms - (job.started_ms or 0)) // 1000, 1), MOST_EFFORT)
        self._uid = os.geteuid() if job.user is None else job.user.uid
        self._folder, self._home = os.path.realpath(job.folder), os.path.realpath(job.home or job_environment.home())
        self._work, self._jobs = f"{self._folder}/{job.work.name}", os.path.dirname(self._folder)
        self._temporary = job.spec.env.get("TMPDIR") or os.environ.get("TMPDIR") or TMP
        self._private: list[str] = []  # the places that stand for the temporary directory of a confined job
        if job.confinement is not None:
            self._temporary = job.confinement.temporary
            self._private = [
                place for place in job.confinement.site.private(job.seen_paths()) if place in (TMP, VAR_TMP)
            ]
        self._tops = [self._home, *map(os.path.realpath, (self._temporary, TMP, VAR_TMP))]
        self._earlier = [os.path.realpath(f"{path}/{job.work.name}") for path in job.outside.stored_paths]
        self._unchanged_left = MOST_UNCHANGED * self._effort
        self._listings: dict[str, list[str]] = {}

    def files(self, opened: Collection[str], *, is_alone: bool) -> list[OutsideFile]:
        """`opened` are the paths that its processes had open for writing. `is_alone`: no other job has used its
        private directories."""
        found = {file.path: file for file in self._in_own_folder()}
        for start in dict.fromkeys(self._starts(opened, is_alone=is_alone)):
            for path, size in islice(self._changed_below(start), MOST_FILES - len(found)):
                if path not in found or len(start) < len(found[path].start):
                    found[path] = OutsideFile(path, size, start)
        has_ended = self._job.ended
        return [file for file in found.values() if not is_temporary(self._below_top(file.path), has_ended=has_ended)]

    def _in_own_folder(self) -> Iterator[OutsideFile]:
        for change in islice(strays(self._job, self._since_ns), MOST_FILES // 2):
            if change.size and not is_scratch(path := os.fsdecode(change.path)):
                yield OutsideFile(f"{self._folder}/{path}", change.size, f"{self._folder}/{path.partition('/')[0]}")

    # -- where to look -------------------------------------------------------------------------------------------------

    def _starts(self, opened: Collection[str], *, is_alone: bool) -> Iterator[str]:
        job = self._job
        named = named_paths.find(job, self._home, self._temporary, self._effort)
        given = list(self._resolved(named.given))
        for path in given:
            if self._is_shared(path):
                yield from filter(self._may_hold_results, self._files_named_in(path, named.words()))
            elif self._may_hold_results(path) or self._is_hidden_in_project(path):
                yield from self._completions(path)
        for path in self._resolved(opened):
            if self._may_hold_results(path):
                yield path if self._is_shared(parent := os.path.dirname(path)) else parent
        for path in self._resolved(named.others):
            is_overridden = any(
                chosen.startswith(f"{path}/") for chosen in given
            )  # other jobs may write beside this one
            if not is_overridden and self._may_hold_results(path):
                yield from self._completions(path)
        yield from filter(self._may_hold_results, self._earlier)
        yield from (path for path in self._entries(self._folder) if is_weights(os.fsencode(path)))
        if job.confinement is not None and job.confinement.site.host.replaces_root:
            yield from (f"{self._folder}/{name}" for name in (TEMPORARY, attempt_folder.TEMPORARY))
        if is_alone and job.confinement is not None and not job.spec.image:
            yield from filter(self._may_hold_results, (*self._entries(self._home), *self._entries(self._temporary)))

    def _resolved(self, paths: Collection[str]) -> Iterator[str]:
        """The host's paths for those of the job. In the attempt's folder, the node's own files are named by variables,
        so only a relative path counts there."""
        seen_folder = self._job.seen_paths()[0]
        wanted = (path for path in dict.fromkeys(paths) if path and "\0" not in path and not is_within(path, _SYSTEM))
        for path in islice(wanted, MOST_PATHS * self._effort):
            if is_within(path, [seen_folder]):
                path = self._folder + path[len(seen_folder) :]  # noqa: PLW2901
            real = os.path.realpath(self._job.cwd / path)
            if not is_within(real, [self._temporary, self._folder, self._home]):
                place = next((place for place in self._private if is_within(real, [place])), None)
                real = real if place is None else os.path.realpath(self._temporary + real[len(place) :])
            if not (path.startswith("/") and os.path.dirname(real) == self._folder):
                yield real

    def _is_shared(self, path: str) -> bool:
        """Whether so many programs write below this directory that naming it says nothing about a file there."""
        return any(is_within(top, [path]) for top in (*self._tops, self._folder))

    def _may_hold_results(self, path: str) -> bool:
        job = self._job
        if self._is_shared(path) or is_within(path, _SYSTEM) or is_scratch(self._below_top(path)):
            return False
        if is_within(path, [self._folder]):
            return os.path.dirname(path) == self._folder and not os.path.isdir(path)  # `strays` has the directories
        if job.spec.image and not is_within(path, job.launch.container.shared if job.launch.container else ()):
            return False
        if job.reach is not None and not is_within(path, (*job.reach.write, self._temporary)):
            return False
        if is_within(path, self._earlier):
            return True
        if is_within(path, [self._jobs]):
            return not _ATTEMPT.fullmatch(path[len(self._jobs) + 1 :].partition("/")[0])
        return is_within(path, self._own_directories) or not self._is_of_a_node(path)

    def _is_of_a_node(self, path: str) -> bool:
        storage = os.path.dirname(self._jobs)
        parents = (parent for parent in map(str, Path(path).parents) if not is_within(self._home, [parent]))
        return any(
            parent == storage or all(os.path.lexists(f"{parent}/{mark}") for mark in OF_A_NODE) for parent in parents
        )

    def _is_hidden_in_project(self, path: str) -> bool:
        """Whether it is inside a directory such as ``.venv``, which is never kept."""
        return is_within(path, [self._work]) and not NEVER_SENT.isdisjoint(path[len(self._work) :].split("/")[:-1])

    def _below_top(self, path: str) -> str:
        """The names above a home or the job's folder say nothing about a file."""
        tops = (top for top in (*self._tops, self._jobs, *self._earlier) if is_within(path, [top]))
        return path[len(max(tops, key=len, default="").rstrip("/")) :]

    def _completions(self, path: str) -> Iterator[str]:
        """A program may add a number or a suffix to a path, and in a database other text follows it directly."""
        parent, name = os.path.split(path)
        if os.path.lexists(path):
            yield path
        elif len(name) >= 3 and parent != self._folder:
            may_be_longer = not self._is_shared(parent)
            for entry in self._entries(parent):
                is_similar = entry.startswith(path) or (may_be_longer and path.startswith(entry))
                if is_similar and self._may_hold_results(entry):
                    yield entry

    def _files_named_in(self, folder: str, words: Collection[str]) -> Iterator[str]:
        for path in self._entries(folder) if folder != self._folder else ():
            first = _FIRST_WORD.match(os.path.basename(path))
            if first is not None and first[0] in words and os.path.isfile(path):
                yield path

    def _entries(self, folder: str) -> list[str]:
        """The paths in a directory, if one may have been added during the attempt."""
        if folder not in self._listings:
            self._listings[folder] = []
            with suppress(OSError):
                if os.stat(folder).st_ctime_ns >= self._since_ns or is_within(folder, self._own_directories):
                    with os.scandir(folder) as listed:
                        self._listings[folder] = [entry.path for entry in islice(listed, MOST_NEIGHBOURS)]
        return self._listings[folder]

    @property
    def _own_directories(self) -> tuple[str, ...]:
        return () if self._job.confinement is None else (self._home, self._temporary)

    # -- what has changed ----------------------------------------------------------------------------------------------

    @cached_property
    def _since_ns(self) -> int:
        """The runner notes the start when the process already runs. The manifest is older, and has the disk's clock."""
        earliest = (self._job.started_ms or 0) * 1_000_000 - START_SLACK_NS
        with suppress(OSError):
            return max(earliest, (self._job.folder / MANIFEST).lstat().st_ctime_ns)
        return earliest

    def _is_result(self, status: os.stat_result) -> bool:
        is_new = self._since_ns <= status.st_ctime_ns <= self._until_ns
        return is_new and stat.S_ISREG(status.st_mode) and status.st_uid == self._uid and status.st_size > 0

    def _changed_below(self, start: str) -> Iterator[tuple[str, int]]:
        """Paths and sizes. Directories that have changed are read first, and no link is followed."""
        try:
            status = os.lstat(start)
        except OSError:
            return
        if self._is_result(status):
            yield start, status.st_size
        waiting = deque([start] if stat.S_ISDIR(status.st_mode) else [])
        left = MOST_UNCHANGED_BELOW_PATH * self._effort
        while waiting and left > 0 and self._unchanged_left > 0:
            entries, unchanged = self._read(waiting.popleft(), min(left, self._unchanged_left))
            left, self._unchanged_left = left - unchanged, self._unchanged_left - unchanged
            for path, status in entries:
                if not stat.S_ISDIR(status.st_mode):
                    yield path, status.st_size
                elif status.st_ctime_ns >= self._since_ns:
                    waiting.appendleft(path)
                else:
                    waiting.append(path)

    def _read(self, folder: str, most_unchanged: int) -> tuple[list[tuple[str, os.stat_result]], int]:
        """The results and directories in a directory, and the number of its other entries. A directory with an
        environment, a cache or a node's data has none."""
        entries, names, unchanged = [], set(), 0
        with suppress(OSError), os.scandir(folder) as listed:
            for entry in listed:
                names.add(entry.name)
                with suppress(OSError):
                    status = entry.stat(follow_symlinks=False)
                    is_result = self._is_result(status)
                    if (is_result or stat.S_ISDIR(status.st_mode)) and not _SCRATCH.fullmatch(entry.name):
                        entries.append((entry.path, status))
                    unchanged += not is_result and not (
                        stat.S_ISDIR(status.st_mode) and status.st_ctime_ns >= self._since_ns
                    )
                if unchanged >= most_unchanged or len(entries) >= MOST_FILES:
                    break
        is_foreign = not MARKS.isdisjoint(names) or names >= OF_A_NODE
        return [] if is_foreign else entries, unchanged
