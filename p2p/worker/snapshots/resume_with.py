"""Gives an attempt the arguments of `resume_with`, if it is restored from a snapshot that has their paths.

A snapshot also contains the files that were in the outputs before the first attempt. That attempt did not resume from
them, so no later attempt does.

**The choice depends only on the snapshot**, and not on the rank or the disk, so all members of a gang make the same
one. A pattern gives the match with the newest modification time, and of equally new ones the highest number. It matches
no empty directory, and no temporary name beside a finished version, such as ``step-2.tmp`` beside ``step-1``. If there
are several paths, the snapshot must have all of them. Uploaded files count only once the job has changed them.

`JobSnapshots.restore` calls `initial_files` before the restore, and `choose_arguments` after it.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning, first_of
from coordination.jobs.ids import id_time_ms
from coordination.jobs.values import resume_arguments
from coordination.jobs.values.resume_arguments import ANY_DEPTH, PathWord
from p2p.job_folder.image_layout import program_folder
from p2p.job_folder.small_files import opened
from p2p.snapshots import names
from p2p.snapshots.listing.places import CHECKPOINTS, OF_VARIABLE, SnapshotPlaces, user_path
from p2p.snapshots.restored import Contents
from p2p.transfer.content import hash_file
from p2p.worker.attempt.local_job import LocalJob

MOST_LINKS = 8  # in a chain
_NEEDS_QUOTES = re.compile(r"[=,()\[\]{}]")  # in a value of Hydra, and Lightning's names have "="


def may_resume(job: LocalJob) -> bool:
    return bool(job.spec.resume_with and (job.spec.snapshots or job.spec.checkpoints))


def initial_files(job: LocalJob) -> dict[bytes, bytes]:
    """The contents, as in an `Entry`, of the files that the job's upload, setup and sources have put into its outputs.
    Call it before the snapshot is restored. Blocks."""
    if not (job.spec.working_dir or job.spec.sources or job.spec.image_start):
        return {}
    return job.act(_initial_files, SnapshotPlaces(job))


def _initial_files(places: SnapshotPlaces) -> dict[bytes, bytes]:
    found = {}
    private = list(filter(places.is_private, places.declared))
    for path, stamp in places.list().items():
        if not stamp.is_directory and any(place.holds(path) for place in private):
            found[path] = _content(places.locate(path), is_file=stamp.is_file)
    return found


def _content(path: bytes, *, is_file: bool) -> bytes:
    if not is_file:
        return os.readlink(path) if os.path.islink(path) else b""  # noqa: PTH114, PTH115 - the path is bytes
    with opened(os.fsdecode(path)) as handle:
        return b"" if handle is None else hash_file(handle)[1]


def choose_arguments(
    job: LocalJob, contents: Contents, initial: Mapping[bytes, bytes]
) -> tuple[list[str], list[JobWarning]]:
    """Returns the arguments to append to the command, or else a warning that says why there are none. Blocks."""
    saved = _saved_files(job, contents, initial)
    spec = job.spec
    arguments, lacks = choose(spec.resume_with, spec.output_paths, program_folder(spec), saved)
    if lacks and (not job.rank or spec.restore == "own"):
        warning = job_warnings.NOT_RESUMED_WITH(f"the restored snapshot has {lacks}", attempt=job.attempt)
        return arguments, [warning]
    return arguments, []


def _saved_files(job: LocalJob, contents: Contents, initial: Mapping[bytes, bytes]) -> RestoredSaves:
    """In a directory of the host, only its age shows that a file is not the job's."""
    places = SnapshotPlaces(job)
    on_host = [place for place in places.declared if not places.is_private(place)]
    submitted_ns = (id_time_ms(job.id.partition(".")[0]) or 0) * 1_000_000

    def is_initial(path: bytes, time_ns: int) -> bool:
        if path in initial:
            return path in contents.entries and contents.entries[path].content == initial[path]
        return 0 < time_ns < submitted_ns and any(place.holds(path) for place in on_host)

    files = {path: time for path, time in contents.newest.items() if not is_initial(path, time)}
    return RestoredSaves(files, {path: entry.content for path, entry in contents.entries.items() if entry.is_link})


# -- matching the patterns, which reads no file ------------------------------------------------------------------------


class ResumeChoice(NamedTuple):
    """The arguments to add. If there are none, `lacks` says what the snapshot lacks and what it has."""

    arguments: list[str]
    lacks: str = ""


def choose(words: Sequence[str], outputs: Collection[str], cwd: str | None, saved: RestoredSaves) -> ResumeChoice:
    """The arguments still contain their variables, whose values differ between the members of a gang."""
    paths = [resume_arguments.path_in(word, outputs, cwd) for word in words]
    if not saved.files:
        return ResumeChoice([])
    arguments = list(words)
    wanted = [(at, path, path.steps) for at, path in enumerate(paths) if path is not None and path.steps is not None]
    for at, path, steps in wanted:
        if (found := saved.newest(OF_VARIABLE[path.variable], steps)) is None:
            return ResumeChoice([], f"no {(path.top + '/'.join(steps))[:200]!r}, only {saved.in_words()}")
        if found != steps:
            arguments[at] = _with_match(path, "/".join(found))
    if not wanted and not any(map(_may_be_checkpoint, saved.files)):
        return ResumeChoice([], f"no checkpoint, only {saved.in_words()}")
    return ResumeChoice(arguments)


def _with_match(path: PathWord, found: str) -> str:
    is_override = path.before.endswith("=") and not path.before.startswith("-")
    quote = "'" if is_override and _NEEDS_QUOTES.search(found) else ""
    return f"{path.before}{quote}{path.top}{found}{path.after}{quote}"


def _may_be_checkpoint(path: bytes) -> bool:
    is_declared = path.startswith(CHECKPOINTS + b"/") and not names.is_log(path)
    return is_declared or not names.precedes_checkpoints(path)


class RestoredSaves:
    """The files that earlier attempts have saved, with their modification times. `links` has the targets of those that
    are links. Paths are those of a listing (`places`)."""

    def __init__(self, files: Mapping[bytes, int], links: Mapping[bytes, bytes]) -> None:
        self.files, self._links = files, links
        self._times = dict(files)  # a directory has the time of its newest file
        self._children: dict[bytes, set[bytes]] = {}
        paths = set(files)
        for path in files:
            while (path := names.parent_of(path)) and path not in paths:
                paths.add(path)
        temporary = filter(names.is_temporary, paths)  # a run may well be called tmp_resnet
        suspects = [path for path in temporary if names.is_numbered(path) or not names.name_of(path).startswith(b"tmp")]
        self._drafts = set(names.beside_finished(suspects, paths))
        for file, time in files.items():
            path, counts = file, True
            while b"/" in path:
                counts = counts and path not in self._drafts
                path, _, name = path.rpartition(b"/")
                self._children.setdefault(path, set()).add(name)
                if counts:
                    self._times[path] = max(time, self._times.get(path, time))

    def newest(self, place: bytes, steps: Sequence[str]) -> tuple[str, ...] | None:
        """The components of the newest match. Of equally new ones, the last in natural order. One with a temporary
        suffix or a random name is taken only if there is no other."""

        def rank(match: tuple[int, tuple[str, ...]]) -> tuple[object, ...]:
            time, components = match
            path = os.fsencode("/".join(components))
            return not (names.has_temporary_suffix(path) or names.is_random(path)), time, _natural(components)

        found = max(self._matches(place, steps, ()), key=rank, default=None)
        return None if found is None else found[1]

    def _matches(
        self, path: bytes, steps: Sequence[str], above: tuple[str, ...]
    ) -> Iterator[tuple[int, tuple[str, ...]]]:
        path = self._followed(path)
        if not steps:
            if path in self._times:
                yield self._times[path], above
            return
        step, rest = steps[0], steps[1:]
        if step == ANY_DEPTH:
            yield from self._matches(path, rest, above)
        for child in self._children.get(path, ()):
            name, below = os.fsdecode(child), path + b"/" + child
            if name != step and (below in self._drafts or not resume_arguments.matches(step, name)):
                continue
            if step != ANY_DEPTH:
                yield from self._matches(below, rest, (*above, name))
            elif below not in self._links:  # a link may lead back up
                yield from self._matches(below, steps, (*above, name))

    def _followed(self, path: bytes) -> bytes:
        """The target of a link. A link with an absolute target stands for itself, because only its node can tell."""
        for _ in range(MOST_LINKS):
            if (target := self._links.get(path)) is None or target.startswith(b"/"):
                return path
            path = posixpath.normpath(path + b"/../" + target)
        return b""

    def in_words(self) -> str:
        """The newest files, with possible checkpoints first."""
        order = sorted(self.files, key=lambda path: (not _may_be_checkpoint(path), -self.files[path], path))
        return first_of([user_path(path) for path in order])


def _natural(steps: Sequence[str]) -> tuple[list[str | int], str]:
    """Sorts ``checkpoint-900`` before ``checkpoint-1000``."""
    path = "/".join(steps)
    return [int(part) if at % 2 else part for at, part in enumerate(re.split(r"([0-9]+)", path))], path
