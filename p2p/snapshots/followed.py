"""What snapshots have to do with a folder that other components follow (docs/internals/followed-folders.md).

A snapshot has a tree for each such folder: ``files/…``, and then ``notes``. Followers get it when there is no edition.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

import msgpack

from p2p.job_folder import image_layout
from p2p.job_folder.folder_layout import FOLLOW
from p2p.job_folder.folder_scan import read_manifest
from p2p.job_folder.small_files import write_new
from p2p.snapshots.continuing import gets_own_files
from p2p.snapshots.job import SnapshotJob
from p2p.snapshots.listing import uploaded_project
from p2p.snapshots.listing.places import DECLARED, Listing
from p2p.snapshots.listing.volume import AttemptVolume
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing.files import SnapshotContents
from p2p.transfer.tree import Entry, Tree, shown, tree_of

_INHERITED = f"{FOLLOW}/.inherited"  # in the attempt's folder, so that it outlasts a restart of the node


class InheritedFiles(NamedTuple):
    """What a source has restored. `open` has the files that an earlier attempt was writing, each with its time, its
    size, and whether it was open for appending. `newest_ns` has the last write in each folder."""

    open: Mapping[bytes, tuple[int, int, bool]] = {}
    newest_ns: Mapping[str, int] = {}

    @classmethod
    def of(cls, job: SnapshotJob, contents: Contents, listing: Listing) -> InheritedFiles:
        open = {
            path: (*listing[path].last_write, appends) for path, appends in contents.open.items() if path in listing
        }
        newest_ns = {}
        for folder in job.spec.followed:
            top = top_of(folder)
            newest_ns[folder] = max((at for path, at in contents.newest.items() if path.startswith(top)), default=0)
        return cls(open, newest_ns)

    def write(self, job: SnapshotJob) -> None:
        job.act(lambda: (job.folder / FOLLOW).mkdir(exist_ok=True))
        job.act(write_new, job.folder / _INHERITED, msgpack.packb(self))

    @classmethod
    def read(cls, job: SnapshotJob) -> InheritedFiles:
        with suppress(TypeError, ValueError, AttributeError):
            open, newest_ns = job.act(read_manifest, job.folder / _INHERITED)
            return cls({path: (at, size, appends) for path, (at, size, appends) in open.items()}, dict(newest_ns))
        return cls()

    def unclosed(self, listing: Listing) -> dict[bytes, bool]:
        """The files that count as still open, because this attempt has not written to them."""
        unclosed = {}
        for path, (mtime_ns, size, appends) in self.open.items():
            if path in listing and listing[path].is_file and listing[path].last_write == (mtime_ns, size):
                unclosed[path] = appends
        return unclosed


def top_of(folder: str) -> bytes:
    """The start of the paths that a listing has for the folder's files."""
    return DECLARED + b"/" + os.fsencode(folder) + b"/"


def uploaded_in(job: SnapshotJob, folder: str, uploaded: Collection[Entry], listing: Listing) -> dict[bytes, Entry]:
    """Those entries of the job's working directory that are in the folder, by the path of a listing. A file of the
    copy's own earlier run does not count, although it has come back through a follower. It has another time."""
    start = os.fsencode(os.path.relpath(job.cwd / folder, job.work)) + b"/"
    top = top_of(folder)
    entries = {top + entry.path.removeprefix(start): entry for entry in uploaded if entry.path.startswith(start)}
    if gets_own_files(job) and (manifest := uploaded_project.of(job)) is not None:
        volume = AttemptVolume(job)
        for path in entries.keys() & listing.keys():
            mtime_ns = volume.time_of(os.fsencode(job.work) + b"/" + entries[path].path, listing[path])
            if mtime_ns != manifest.times.get(entries[path].path):
                del entries[path]
    return entries


def passes_on_uploads(job: SnapshotJob) -> bool:
    """Only the first copy or member does, or the others' would come back beside those that it has replaced. When it
    continues, the upload has its follower's files."""
    return not (job.rank or (job.spec.array and job.spec.array["index"]) or gets_own_files(job))


def entry_of(job: SnapshotJob, folder: str, files: SnapshotContents, path: bytes) -> Entry | None:
    """A file or link as followers get it. None for a directory, and for one that is `unreadable`."""
    entry = files.entries.get(path)
    target = entry.content if entry is not None and entry.is_link else files.outside_links.get(path)
    if target is None:
        return entry
    inside = _inside(job, folder, path.removeprefix(top_of(folder)), target)
    return Entry(path, files.listing[path].mode, 0, inside) if inside else None


def unreadable(name: bytes) -> str:
    return f"{shown(name)} is unreadable, or leads out of the folder"


def followed_tree(
    job: SnapshotJob, folder: str, files: SnapshotContents, writing: Collection[bytes], uploaded: set[Entry]
) -> Tree:
    """`writing` are the files that may be unfinished."""
    top = top_of(folder)
    is_blocked = any(top.startswith(path + b"/") and not stamp.is_directory for path, stamp in files.listing.items())
    skipped = [f"{folder!r} is not a folder"] if is_blocked else []
    uploads = {path: entry.content for path, entry in uploaded_in(job, folder, uploaded, files.listing).items()}
    kept = []
    unfinished = []
    for path in sorted(path for path in files.listing if path.startswith(top)):
        name = path.removeprefix(top)
        stamp = files.listing[path]
        entry = entry_of(job, folder, files, path)
        if stamp.is_directory:
            continue
        if entry is None:
            skipped.append(unreadable(name))
        if entry is None or path in writing or path in files.grown or path in files.open:
            unfinished.append(name)
        elif passes_on_uploads(job) or uploads.get(path) != entry.content:
            kept.append((entry._replace(path=b"files/" + name), stamp.mtime_ns))
    deleted = sorted(path.removeprefix(top) for path in uploads.keys() - files.listing.keys())
    notes = [[at for _, at in kept], unfinished, deleted, skipped]
    described = files.entry(b"notes-%d" % job.spec.followed.index(folder), msgpack.packb(notes))
    return tree_of([*(entry for entry, _ in kept), described._replace(path=b"notes")])


def _inside(job: SnapshotJob, folder: str, name: bytes, target: bytes) -> bytes:
    """The relative target of a link that stays in the folder, such as an absolute ``latest``. Otherwise empty."""
    seen = (
        str(job.cwd).replace(job.directory, seen_path)
        for seen_path in (os.path.realpath(job.folder), *job.seen_paths())
    )
    for start in (*seen, image_layout.program_folder(job.spec) or job.cwd):
        parent = posixpath.dirname((top := os.fsencode(posixpath.join("/", start, folder, ""))) + name)
        if (full := posixpath.normpath(posixpath.join(parent, target))).startswith(top):
            return posixpath.relpath(full, parent)
    return b""
