"""Lists the files in a job's *places*: its output and checkpoint directories, and its declared outputs.

A path in a listing starts with the prefix of its place: ``outputs/…``, ``checkpoints/…`` or ``declared/PATH/…``. If the
outputs of a job with a `project` are its whole directory, the rest of the project is the place ``above/…``. The targets
of links that lead elsewhere in the attempt's folder are ``linked/…``.
"""
# ruff: noqa: PTH114, PTH115, PTH118, PTH120 - paths are bytes

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from functools import cache, cached_property, partial
from pathlib import Path
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.jobs.values import ignored_files, resume_arguments
from coordination.jobs.values.image_paths import follows_docker
from coordination.jobs.values.output_paths import WHOLE_DIRECTORY, contains, outermost
from p2p.job_folder import image_layout
from p2p.job_folder.folder_layout import FOLLOW, WORK
from p2p.job_folder.folder_scan import NODE_MARKS, Stamp, walk
from p2p.snapshots.job import SnapshotJob
from p2p.snapshots.listing import uploaded_project
from p2p.snapshots.listing.omitted import BYTECODE, WHY, OmittedFiles, given_to
from p2p.snapshots.names import REPOSITORIES, FileRole, is_checkpoint, name_of, parent_of, role_of
from p2p.transfer.project_manifest import ABOVE
from p2p.transfer.sending.choose import MARKS, NEVER_SENT, OF_ENVIRONMENT

OUTPUTS, CHECKPOINTS, DECLARED = b"outputs", b"checkpoints", b"declared"
LINKED = b"linked"
METRIC_VALUES = b"metrics"  # beside them in the tree of a snapshot: `p2p.features.experiments.metrics.saved_values`
RECEIVED = b"received/"  # likewise, the start of the paths of `received`
UNRETURNED = b"unreturned/"  # likewise, before each of `SnapshotPlaces.unreturned`, so that clients ignore it
_NOT_SOURCE = frozenset(map(os.fsencode, NEVER_SENT))
_OF_NODE_LOGS = frozenset(name for name in _NOT_SOURCE if name.endswith(b".log.written"))
_OF_ENVIRONMENT = frozenset(map(os.fsencode, OF_ENVIRONMENT))
_CACHE_TAGS = frozenset(map(os.fsencode, MARKS - OF_ENVIRONMENT))
_COMPILED = re.compile(rb".*\.pyc(\.\d+)?", re.DOTALL)  # Python writes each file under a numbered name first
_FOLLOW = os.fsencode(FOLLOW)
OF_VARIABLE = {
    resume_arguments.START: DECLARED,
    resume_arguments.CHECKPOINTS: CHECKPOINTS,
    resume_arguments.OUTPUTS: OUTPUTS,
}
Listing = dict[bytes, Stamp]

MOST_HOPS = 40  # as in Linux


class SnapshotPlace(NamedTuple):
    """A directory or file of a job. `skipped` are paths of the listing that belong to something else, such as inputs.
    With `is_project`, bytecode, environments and the `given` folders are skipped too (see `omitted`). If those are
    unknown, every repository and cache counts as given. `of_image` returns the manifest of what the job's image or
    `ignored_copies` has put there, by the path of the listing. Those files are skipped until they change."""

    prefix: bytes
    path: Path
    skipped: Collection[bytes] = ()
    is_project: bool = False
    of_image: Callable[[], image_layout.Manifest] = dict
    given: Callable[[], Set[bytes] | None] = lambda: None

    def holds(self, path: bytes) -> bool:
        return path == self.prefix or path.startswith(self.prefix + b"/")


class ListedLink(NamedTuple):
    """The `LinkTargets` as paths of a listing. `last` is None if it is not to be stored in the link's place. The link
    `leads_up` if its target is a directory that contains it."""

    first: bytes | None
    last: bytes | None
    leads_up: bool


class SnapshotPlaces:
    is_whole_job = True

    def __init__(self, job: SnapshotJob) -> None:
        self.job, self.folder, self.is_in_image = job, job.folder, bool(job.spec.image_start)
        self.omitted = OmittedFiles(job)
        self._atimes: dict[bytes, dict[bytes, int]] = {}  # by prefix, as in `list_place`
        placed = (*job.spec.inputs, *job.spec.links, *job.spec.env_files)
        others = [job.folder.parent, *(job.work / path for path in placed)]
        others += [job.work / image_layout.USER_BASE] if job.spec.setup and follows_docker(job.spec.image_mode) else []
        paths = outermost(job.spec.output_paths)  # a placeholder may have nested them
        self._others = tuple(others)
        self.returned = [_declared(job, path, others) for path in returned_folders(job)]
        others += [job.cwd / path for path in job.spec.follows]
        paths = [path for path in paths if not any(contains(folder, path) for folder in job.spec.follows)]
        self.declared = [_declared(job, path, others) for path in paths]
        if keeps_project(job) and job.cwd != job.work:
            self.declared.append(_place(job, ABOVE, job.work, [*others, job.cwd], is_project=True))
        self.all = [
            SnapshotPlace(OUTPUTS, job.outputs_folder),
            SnapshotPlace(CHECKPOINTS, job.checkpoints_folder),
            *self.declared,
        ]
        self.linked, self._links = SnapshotPlace(LINKED, job.folder), JobLinks(job)
        cwd = image_layout.program_folder(job.spec)
        named = filter(None, (resume_arguments.path_in(word, paths, cwd) for word in job.spec.resume_with))
        self._resume_paths = [(OF_VARIABLE[path.variable], path.steps) for path in named if path.steps is not None]

    def is_for_resuming(self, path: bytes) -> bool:
        """Whether the user has declared a file to be a checkpoint, with $P2P_CHECKPOINT_DIR or `resume_with`."""
        prefix, *below = path.split(b"/")
        patterns = (steps for place, steps in self._resume_paths if place == prefix)
        return prefix == CHECKPOINTS or any(
            resume_arguments.covers(steps, map(os.fsdecode, below)) for steps in patterns
        )

    def is_spelled_out(self, path: bytes) -> bool:
        """Whether a path of `resume_with` leads through this one, and has its name without a wildcard."""
        prefix, *below = path.split(b"/")
        names = list(map(os.fsdecode, below))
        starts = (steps[: len(names)] for place, steps in self._resume_paths if place == prefix)
        return any(steps[-1:] == tuple(names[-1:]) and resume_arguments.covers(steps, names) for steps in starts)

    def of(self, path: bytes) -> SnapshotPlace | None:
        return next((place for place in (*self.all, *self.returned, self.linked) if place.holds(path)), None)

    def locate(self, path: bytes) -> bytes:
        """Where a path of the listing is on the disk. A place that is itself a link is followed."""
        place = self.of(path)
        assert place is not None, path
        inside = path[len(place.prefix) :]
        return os.fsencode(place.path) + inside if inside else os.fsencode(os.path.realpath(place.path))

    def is_private(self, place: SnapshotPlace) -> bool:
        """Whether a place is in the attempt's own folder, and not in a directory of the host that others may use."""
        if _is_plainly_below(str(place.path), str(self.folder)):
            return True
        return Path(os.path.realpath(place.path)).is_relative_to(os.path.realpath(self.folder))

    def list(self) -> Listing:
        return self.job.act(self._list)

    def _list(self) -> Listing:
        listing = self.list_of(self.all)
        return listing | self.list_linked(listing, self._links.is_scratch) if self.is_whole_job else listing

    def list_linked(self, listing: Listing, is_wanted: Callable[[bytes], bool] = lambda location: True) -> Listing:
        """The targets of the listing's links that are in the attempt's folder, but not in the listing. Call it on the
        job's behalf."""
        found: Listing = {}
        links = [path for path, stamp in listing.items() if stamp.is_link]
        for link in links:
            with suppress(OSError):  # it was replaced meanwhile, or has no target
                targets = self._links.targets(self.locate(link))
                wanted = [*targets.via, *[targets.last] * self._may_follow(link, targets.last, listing)]
                for location in filter(is_wanted, wanted):
                    path = self._listed(location, listing)
                    if path is not None and path.startswith(LINKED) and path not in listing and path not in found:
                        added = _list_target(path, location)
                        links += (inner for inner, stamp in added.items() if stamp.is_link and inner not in found)
                        found |= added
        return found

    def listed_link(self, link: bytes, listing: Listing) -> ListedLink:
        """Raises OSError. Call it on the job's behalf."""
        first, last, _ = self._links.targets(location := self.locate(link))
        end = self._listed(last, listing) if self._may_follow(link, last, listing) else None
        if self.job.spec.project and end and end.startswith(ABOVE):  # its manifest has the link
            end = None
        return ListedLink(self._listed(first, listing), end, leads_up=_is_above(last, location))

    def _listed(self, location: bytes, listing: Listing) -> bytes | None:
        """The path of a location in the listing, or else the one that it would have among the `LINKED` files."""
        for place in (*self.all, *self.returned):
            top = os.fsencode(os.path.realpath(place.path))
            if is_below(location, [top]) and (path := place.prefix + location[len(top) :]) in listing:
                return path
        folder = self._links.folder
        return LINKED + location[len(folder) :] if location.startswith(folder + b"/") else None

    def _may_follow(self, link: bytes, target: bytes, listing: Listing) -> bool:
        """An environment works only where it was built. A job that keeps its whole directory links to the directories
        of its inputs in order to read them."""
        if _is_above(target, self.locate(link)) or self._links.user_has(target):
            return False
        if not os.path.isdir(target):  # noqa: PTH112 - bytes
            return True
        if any(os.path.lexists(target + b"/" + mark) for mark in _OF_ENVIRONMENT):
            return False
        is_whole = (place := self.of(link)) is not None and place.is_project and self._links.is_in_work(target)
        return not is_whole or not (self._listed(target, listing) or LINKED).startswith(LINKED)

    def list_of(self, places: Iterable[SnapshotPlace]) -> Listing:
        """Call it on the job's behalf."""
        listing: Listing = {}
        for place in places:
            if not self._denial(place):
                atimes: dict[bytes, int] = {}
                listing |= list_place(place, self.omitted.found, atimes)
                self._atimes[place.prefix] = atimes
        return listing

    def atimes(self) -> dict[bytes, int]:
        """The access times at the last listing."""
        by_place = self._atimes.copy().items()
        return {
            prefix + b"/" + path if path else prefix: at for prefix, atimes in by_place for path, at in atimes.items()
        }

    def unreturned(self, paths: Collection[bytes]) -> set[bytes]:
        """Those of the paths that are in a project's repositories and caches. They are in snapshots, but they are no
        outputs, and no sign of new work."""
        starts = tuple(place.prefix + b"/" for place in self.all if place.is_project)
        if not starts:
            return set()
        marked = [path for path in paths if name_of(path) in _NOT_SOURCE or name_of(path) in _CACHE_TAGS]
        tops = {path if name_of(path) in _NOT_SOURCE else parent_of(path) for path in marked}
        tops = {top for top in tops if top.startswith(starts) and not any(place.holds(top) for place in self.returned)}
        return within(tops, paths)

    def caches(self, listing: Listing) -> set[bytes]:
        """The `unreturned` paths whose changes are probably no part of a save, so that they cause no doubt. A commit is
        a save, and a program may keep its checkpoints in a cache."""
        paths = (path for path in self.unreturned(listing) if REPOSITORIES.isdisjoint(path.split(b"/")))
        paths = (path for path in paths if not self.is_for_resuming(path))
        return {path for path in paths if not (is_checkpoint(name_of(path)) and role_of(path) >= FileRole.STATE)}

    def about_omitted(self) -> str:
        """The warning for a running job that has changed a folder which its snapshots leave out, or ""."""
        changed = list(map(user_path, self.omitted.changed()))
        return f"no snapshot covers its changes to {first_of(changed)}, because {WHY}" if changed else ""

    def repositories_and_caches(self) -> set[bytes]:
        """The outermost ones that are in the project now, and its environments. Call it on the job's behalf."""
        found: dict[bytes, Path] = {}
        for place in self.all:
            if place.is_project and not self._denial(place):
                list_place(place._replace(of_image=dict, given=lambda: None), found)
        return set(found)

    def tops(self) -> Listing:
        """The directory of each place, which a listing may lack."""
        return self.job.act(self._tops)

    def _tops(self) -> Listing:
        tops = {}
        for place in self.all:
            with suppress(OSError):
                if place.path.is_dir():
                    tops[place.prefix] = Stamp.of(place.path.stat())
                else:
                    tops[parent_of(place.prefix)] = Stamp.of(place.path.parent.stat())
        return tops

    def denials(self) -> Iterator[str]:
        """A message for each place that is not listed, because it leads out of a confined job's reach."""
        for place in self.all:
            if denial := self._denial(place):
                yield f"{user_path(place.prefix)} cannot be kept: {denial}"

    def _denial(self, place: SnapshotPlace) -> str:
        return "" if self.job.reach is None else self.job.reach.denial(place.path)


class OneFolder(SnapshotPlaces):
    """Only one of the job's folders, whose files have the same paths as in a listing of all places."""

    is_whole_job = False

    def __init__(self, job: SnapshotJob, path: str) -> None:
        super().__init__(job)
        self.all = self.declared = [_declared(job, path, self._others)]


class DeclaredOutputs(SnapshotPlaces):
    """Likewise, only the job's declared outputs."""

    is_whole_job = False

    def __init__(self, job: SnapshotJob) -> None:
        super().__init__(job)
        self.all = self.declared


def _list_target(path: bytes, location: bytes) -> Listing:
    stamp = Stamp.of(os.lstat(location))
    return {path: stamp} | (list_place(SnapshotPlace(path, Path(os.fsdecode(location)))) if stamp.is_directory else {})


def _is_above(folder: bytes, location: bytes) -> bool:
    return is_below(os.path.realpath(os.path.dirname(location)), [folder])


def _is_plainly_below(path: str, folder: str) -> bool:
    """Whether `path` leads down from `folder` through no link. Resolving both would examine every directory above."""
    while path.startswith(folder + "/") and not path.endswith("/..") and not os.path.islink(path):
        path = path.rpartition("/")[0]
    return path == folder


def returned_folders(job: SnapshotJob) -> list[str]:
    """The followed folders that come back with the project, as they would be in it after a run in a shell. They are
    listed only after the job's exit."""
    field = job.spec.component
    if field is None or not job.spec.project or job.id.partition(".")[0] != field["job"]:
        return []
    return [path for path in field["follow"] if any(contains(output, path) for output in job.spec.output_paths)]


def keeps_project(job: SnapshotJob) -> bool:
    """Whether all of the job's working directory is kept, wherever in it the job starts."""
    return job.spec.keeps_written or (bool(job.spec.project) and WHOLE_DIRECTORY in job.spec.output_paths)


def _declared(job: SnapshotJob, path: str, others: Iterable[Path]) -> SnapshotPlace:
    is_project = path == WHOLE_DIRECTORY
    prefix = DECLARED if is_project else DECLARED + b"/" + os.fsencode(path.lstrip("/"))
    return _place(job, prefix, image_layout.output_on_host(job, path), others, is_project=is_project)


def _place(job: SnapshotJob, prefix: bytes, place: Path, others: Iterable[Path], *, is_project: bool) -> SnapshotPlace:
    inside = (other.relative_to(place) for other in others if other.parts[: len(place.parts)] == place.parts)
    skipped = {prefix + b"/" + os.fsencode(other) for other in inside}
    has_copies = ignored_files.VARIABLE in job.spec.env and place.is_relative_to(job.work)
    has_image = is_project and job.spec.image_start
    of_image = cache(partial(_of_image, job, prefix, place)) if has_image or has_copies else dict
    return SnapshotPlace(prefix, place, skipped, is_project, of_image, partial(given_to, job))


def _of_image(job: SnapshotJob, prefix: bytes, place: Path) -> image_layout.Manifest:
    start = b"" if place == job.work else os.fsencode(place.relative_to(job.work)) + b"/"
    files = (uploaded_project.ignored_copies(job) or image_layout.image_files(job)).items()
    return {prefix + b"/" + path[len(start) :]: change for path, change in files if path.startswith(start)}


def list_place(
    place: SnapshotPlace,
    omitted: dict[bytes, Path] | None = None,
    atimes: dict[bytes, int] | None = None,
    wants: Callable[[bytes], bool] | None = None,
) -> Listing:
    """Everything in a place, with directories before their contents. The directories that the node creates for every
    job, and a directory that is a whole project, are not listed themselves. Adds to `omitted` (see
    `OmittedFiles.found`), and to `atimes` by the path inside the place. See `walk` for `wants`."""
    listing: Listing = {}
    start = place.prefix + b"/"
    if place.prefix.startswith(DECLARED + b"/"):
        try:
            listing[place.prefix] = Stamp.of(status := place.path.stat())
        except OSError:
            return {}
        if atimes is not None:
            atimes[b""] = status.st_atime_ns

    rules = _ProjectRules(place, {} if omitted is None else omitted) if place.is_project else _Rules(place)
    # An unreadable directory is reported when it is stored.
    for found in walk(place.path, skips=rules.skips, is_foreign=rules.is_foreign, atimes=atimes, wants=wants):
        listing[start + found.path] = found.stamp
    return _without(of_image, listing) if listing and (of_image := place.of_image()) else listing


class _Rules:
    """What `walk` leaves out of a place: the node's own files, and those of other places."""

    def __init__(self, place: SnapshotPlace) -> None:
        self._place = place
        self._start = place.prefix + b"/"

    def skips(self, path: bytes, name: bytes) -> bool:
        return name == _FOLLOW or self._start + path in self._place.skipped

    def is_foreign(self, path: bytes, names: Set[bytes]) -> bool:
        return self._place.prefix.startswith((DECLARED, ABOVE)) and names >= NODE_MARKS


class _ProjectRules(_Rules):
    def __init__(self, place: SnapshotPlace, omitted: dict[bytes, Path]) -> None:
        super().__init__(place)
        self._given = place.given()
        self._omitted = omitted

    def skips(self, path: bytes, name: bytes) -> bool:
        listed = self._start + path
        if name == _FOLLOW or name in _OF_NODE_LOGS or listed in self._place.skipped:
            return True
        if name == BYTECODE:
            return self._given is None
        if name in _NOT_SOURCE if self._given is None else listed in self._given:
            return self._omit(path)
        return BYTECODE in path and name_of(parent_of(path)) == BYTECODE and _COMPILED.fullmatch(name) is not None

    def is_foreign(self, path: bytes, names: Set[bytes]) -> bool:
        if super().is_foreign(path, names):
            return True
        if not _OF_ENVIRONMENT.isdisjoint(names) or (self._given is None and not _CACHE_TAGS.isdisjoint(names)):
            return self._omit(path)
        return name_of(path) == BYTECODE and all(map(_COMPILED.fullmatch, names))

    def _omit(self, path: bytes) -> bool:
        self._omitted[self._start + path] = self._place.path / os.fsdecode(path)
        return True


def within(tops: Set[bytes], paths: Iterable[bytes]) -> set[bytes]:
    """Those of the `paths` that are among the `tops`, or below one."""

    @cache
    def is_inside(folder: bytes) -> bool:
        while folder and folder not in tops:
            folder = parent_of(folder)
        return bool(folder)

    return {path for path in paths if path in tops or is_inside(parent_of(path))} if tops else set()


def _without(of_image: image_layout.Manifest, listing: Listing) -> Listing:
    """A directory of the image is listed only for the sake of the job's files in it."""
    kept: set[bytes] = set()
    for path, stamp in reversed(listing.items()):
        if path in kept or of_image.get(path) != (image_layout.DIRECTORY if stamp.is_directory else stamp.last_change):
            kept |= {path, parent_of(path)}
    return {path: stamp for path, stamp in listing.items() if path in kept}


def user_path(path: bytes) -> str:
    """The quoted `plain_path`, for a message."""
    return repr(plain_path(path))


def plain_path(path: bytes) -> str:
    """A path of a listing as the job's author knows it."""
    prefix, _, inside = path.partition(b"/")
    if prefix == LINKED:
        inside = inside.removeprefix(os.fsencode(WORK) + b"/")
    variable = {OUTPUTS: "$P2P_OUTPUT_DIR/", CHECKPOINTS: "$P2P_CHECKPOINT_DIR/"}.get(prefix, "")
    return variable + inside[:200].decode(errors="backslashreplace")


# -- links -------------------------------------------------------------------------------------------------------------


class LinkTargets(NamedTuple):
    """Where one link leads, as locations on the host. They need not exist."""

    first: bytes
    last: bytes  # differs if `first` is a link too
    via: Sequence[bytes]  # the other links on the way


class JobLinks:
    """Finds where the links among a job's kept paths lead. Blocks. Call it on the job's behalf.

    A link that leads to another part of the attempt's folder makes its target a kept path too, so that a model is not
    lost for being a link to the newest checkpoint. `result_tree` puts that target in the link's place.
    """

    def __init__(self, job: SnapshotJob) -> None:
        self._job = job

    @cached_property
    def folder(self) -> bytes:
        return _real(self._job.folder)

    @cached_property
    def _work(self) -> bytes:
        return _real(self._job.work)

    @cached_property
    def _inputs(self) -> list[bytes]:
        return [os.path.normpath(self._work + b"/" + os.fsencode(path)) for path in self._job.spec.inputs]

    @cached_property
    def _seen_at(self) -> dict[bytes, bytes]:
        """The job may know its folders by other paths than the node does."""
        places = dict.fromkeys(map(os.fsencode, self._job.seen_paths()), self.folder)
        start = self._job.spec.image_start
        return places | ({os.fsencode(start): self._work} if start not in ("", "/") else {})

    def targets(self, link: bytes) -> LinkTargets:
        """Raises OSError if there is no link at this location."""
        via: list[bytes] = []
        first = last = self._hop(link, via)
        for _ in range(MOST_HOPS):
            if not os.path.islink(last):
                break
            via.append(last)
            last = self._hop(last, via)
        return LinkTargets(first, last, via)

    def _hop(self, link: bytes, via: list[bytes]) -> bytes:
        target = os.readlink(link)
        if seen := next((path for path in self._seen_at if is_below(target, [path])), None):
            target = self._seen_at[seen] + target[len(seen) :]
        above = target
        while (above := os.path.dirname(above)).strip(b"/"):
            if os.path.islink(folder := os.path.join(os.path.dirname(link), above)):
                via.append(_located(folder))
        return _located(os.path.join(os.path.dirname(link), target))

    def user_has(self, location: bytes) -> bool:
        """Whether it is as ``p2pctl run`` has uploaded it, so that a link to it works in the user's project too."""
        path = location.removeprefix(self._work + b"/")
        if os.fsdecode(path) in self._job.spec.env_files:
            return True
        uploaded_ns = self._uploaded_times.get(path)
        return uploaded_ns is not None and os.path.lexists(location) and os.lstat(location).st_mtime_ns == uploaded_ns

    @cached_property
    def _uploaded_times(self) -> Mapping[bytes, int]:
        manifest = None if self._job.spec.publish else uploaded_project.of(self._job)
        return {} if manifest is None else manifest.times

    def is_input(self, location: bytes) -> bool:
        return is_below(location, self._inputs)

    def is_in_work(self, location: bytes) -> bool:
        return is_below(location, [self._work])

    def is_scratch(self, location: bytes) -> bool:
        """Whether it is in the working directory, and the next attempt has it only if a snapshot does."""
        return self.is_in_work(location) and not self.is_input(location)


def is_below(location: bytes, tops: Iterable[bytes]) -> bool:
    """Whether it is one of the `tops`, or inside one."""
    return any(location == top or location.startswith(top + b"/") for top in tops)


def _located(path: bytes) -> bytes:
    """Resolves the links above the path, but not the path itself."""
    parent, name = os.path.split(path.rstrip(b"/") or b"/")
    return os.path.normpath(os.path.join(os.path.realpath(parent), name))


def _real(path: os.PathLike[str]) -> bytes:
    return os.path.realpath(os.fsencode(path))
