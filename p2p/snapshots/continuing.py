"""Starts a copy of a component where the same copy of an earlier run has stopped, for ``p2pctl run``.

It gets what a retry would have got, except for the paths that the user has changed since: the files that it wrote, and
the state of the folders that it follows. The rest is as in the new upload. Blocks.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Collection, Mapping, Set
from contextlib import ExitStack
from typing import NamedTuple

from coordination.job_warnings import JobWarning
from p2p.filestore.storing.store import Store
from p2p.job_folder.folder_scan import Stamp
from p2p.snapshots import manifest
from p2p.snapshots.job import SnapshotJob
from p2p.snapshots.listing import omitted, project_manifest, uploaded_project
from p2p.snapshots.listing.places import DECLARED, SnapshotPlaces, within
from p2p.snapshots.listing.project_manifest import in_project
from p2p.snapshots.received import ReceivedPieces
from p2p.snapshots.restore import Restore, complete
from p2p.snapshots.restored import Contents, contents_of
from p2p.transfer.project_manifest import ABOVE, PATH, ProjectManifest
from p2p.transfer.tree import BadTree, Tree

_DATABASE_FILES = (b"-wal", b"-shm", b"-journal", b"")  # the suffixes of files that are valid only together


class RunToContinue(NamedTuple):
    """`roots` are by rank. The `edited` paths are relative to the top of the project."""

    roots: Mapping[int, str]
    edited: Collection[bytes]


def earlier_of(job: SnapshotJob) -> RunToContinue | None:
    uploaded = uploaded_project.of(job) if job.spec.continues else None
    if uploaded is None:
        return None
    index = str(job.spec.array["index"] if job.spec.array else 0)
    for roots, edited in uploaded.continued:
        if index in roots:
            return RunToContinue({rank: root for rank, root in enumerate(roots[index]) if root}, edited)
    return None


def gets_own_files(job: SnapshotJob) -> bool:
    """Those of a first component without copies have come back, and are in the upload."""
    return job.spec.continues and job.spec.component is not None and job.spec.component["job"] != job.id


def lay_out_earlier(
    store: Store, job: SnapshotJob, earlier: RunToContinue, received: ReceivedPieces
) -> tuple[Contents, list[JobWarning]]:
    """Returns what it has restored, and the warnings about it. Raises BadTree, Missing and OSError."""
    with ExitStack() as stack:
        trees = {rank: stack.enter_context(store.using(root)) for rank, root in earlier.roots.items()}
        contents, writer = _overlay_project(job, trees, earlier.edited, store, received)
    return contents, complete(SnapshotPlaces(job), writer, contents)


def _overlay_project(
    job: SnapshotJob, trees: Mapping[int, Tree], edited: Collection[bytes], store: Store, received: ReceivedPieces
) -> tuple[Contents, Restore]:
    """Returns what it has restored, and the writer for `set_statuses`. Raises BadTree, Missing and OSError."""
    start = project_manifest.from_top(job, job.cwd)
    described = [_described(tree, store) for tree in trees.values()]
    if any(member.start != start for member in described):
        raise BadTree("the earlier run started in another directory")
    earlier = contents_of(trees, job.rank, store)
    if job.spec.follows and not earlier.received:
        raise BadTree("the folders that the earlier run followed were not kept")
    edited = _with_database_files(edited)
    places = SnapshotPlaces(job)
    contents = Contents(newest=earlier.newest)
    changed = _with_database_files([path for member in described for path in (*member.times, *member.deleted)])
    changed |= {in_project(path, start) for path in _unreturned(places, earlier)}
    overlay = _Overlay(places, store, start, changed - edited)
    if gets_own_files(job):
        contents = overlay.part_of(earlier)
        for place in places.all:
            job.act(overlay.place, place, contents)
    if not job.rank:
        contents.own |= places.list().keys() - contents.entries.keys()
    received.take_over(earlier.received, {path: _inside(edited, start, path) for path in job.spec.follows})
    return contents, overlay


def _unreturned(places: SnapshotPlaces, earlier: Contents) -> set[bytes]:
    """The repositories and caches that the earlier run has created, unless this one is given them."""
    paths = places.unreturned([*earlier.entries, *earlier.directories])
    given = places.job.act(omitted.given_to, places.job)
    return paths - within(given or set(), paths)


def _described(tree: Tree, store: Store) -> ProjectManifest:
    entries = {entry.path: entry for entry in tree.entries}
    if not entries.keys() >= {manifest.PATH, PATH}:
        raise BadTree("the snapshot of the earlier run does not describe its project")
    return ProjectManifest.unpacked(store.read_file(entries[PATH]))


def _with_database_files(paths: Collection[bytes]) -> set[bytes]:
    mains = {min((path.removesuffix(suffix) for suffix in _DATABASE_FILES), key=len) for path in paths}
    return {path + suffix for path in mains for suffix in _DATABASE_FILES}


def _inside(paths: Collection[bytes], start: bytes, folder: str) -> set[bytes]:
    top = posixpath.join(start, os.fsencode(folder), b"")
    return {path.removeprefix(top) for path in paths if path.startswith(top)}


class _Overlay(Restore):
    """Writes or deletes only the `changed` paths of the project."""

    def __init__(self, places: SnapshotPlaces, store: Store, start: bytes, changed: Set[bytes]) -> None:
        super().__init__(places, store, places.job.folder.name)
        self._start = start
        self._changed = changed

    def _covers(self, path: bytes) -> bool:
        return not path.startswith((DECLARED, ABOVE)) or in_project(path, self._start) in self._changed

    def part_of(self, earlier: Contents) -> Contents:
        contents = Contents(newest=dict(earlier.newest), hard_links=earlier.hard_links)
        covered = set(filter(self._covers, [*earlier.entries, *earlier.directories]))
        for path in covered & earlier.entries.keys():
            contents.add(earlier.entries[path], earlier.times.get(path))
        for path in covered & earlier.directories:
            contents.add_directory(path)
        contents.times |= {path: earlier.times[path] for path in covered & earlier.times.keys()}
        contents.statuses = {path: earlier.statuses[path] for path in covered & earlier.statuses.keys()}
        contents.order = earlier.order
        contents.flaws = {path: flaw for path, flaw in earlier.flaws.items() if self._covers(path)}
        contents.omitted = earlier.omitted
        contents.unreturned = earlier.unreturned & covered
        contents.own = earlier.own & {*contents.entries, *contents.directories}
        contents.open = {path: appends for path, appends in earlier.open.items() if path in contents.entries}
        return contents

    def _is_restored(self, path: bytes, stamp: Stamp, contents: Contents) -> bool:
        if path in contents.entries or path in contents.directories:
            return super()._is_restored(path, stamp, contents)
        return stamp.is_directory or not self._covers(path)
