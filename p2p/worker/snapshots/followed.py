"""The tree that a snapshot has for a folder that other components follow: ``files/…``, and then ``notes``."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Collection, Sequence
from typing import NamedTuple

import msgpack

from coordination.leader.components.following import Source
from p2p.filestore.store import Store
from p2p.transfer.tree import Entry, Tree, shown, tree_of
from p2p.worker import image_layout
from p2p.worker.local_job import LocalJob
from p2p.worker.snapshots.places import DECLARED
from p2p.worker.snapshots.restore import read_object
from p2p.worker.snapshots.storing.files import Files


class Save(NamedTuple):
    """Such a tree, with paths that are relative to the folder."""

    job: str
    source: str
    version: tuple[int, int]
    files: dict[bytes, tuple[Entry, int]]  # each with the time of its last write
    unfinished: Sequence[bytes]  # being written; a follower keeps the version that it has
    deleted: Sequence[bytes]  # of the uploaded files
    skipped: Sequence[str]  # messages

    @classmethod
    def read(cls, source: Source, tree: Tree, store: Store) -> Save:
        """Raises BadTree if a path or a link leads out of the folder, as in the tree of an untrusted node."""
        times, *notes = msgpack.unpackb(read_object(tree.entries[-1], store))
        inside = tree_of(one._replace(path=one.path.partition(b"/")[2] or b".") for one in tree.entries[:-1])
        files = {one.path: (one, at) for one, at in zip(inside.entries, times, strict=True)}
        return cls(source.job, source.name, (source.attempt, source.number), files, *notes)


def followed_tree(
    job: LocalJob,
    folder: str,
    files: Files,
    writing: Collection[bytes],
    uploaded: set[Entry],
) -> Tree:
    """`writing` are the files that may be unfinished. Only the first copy or member passes on uploaded files, or
    the others' would come back beside those that it has replaced."""
    top, kept, unfinished = DECLARED + b"/" + os.fsencode(folder) + b"/", [], []
    is_blocked = any(top.startswith(path + b"/") and not one.is_directory for path, one in files.listing.items())
    skipped = [f"{folder!r} is not a folder"] if is_blocked else []
    start = os.fsencode(os.path.relpath(job.cwd / folder, job.work)) + b"/"
    seeds = {one.path[len(start) :]: one.content for one in uploaded if one.path.startswith(start)}
    is_first = not (job.rank or (job.spec.array and job.spec.array["index"]))
    for path in sorted(path for path in files.listing if path.startswith(top)):
        entry, name, stamp = files.entries.get(path), path[len(top) :], files.listing[path]
        if target := files.outside_links.get(path) or (entry and entry.is_link and entry.content):
            entry = Entry(path, stamp.mode, 0, inside) if (inside := _inside(job, folder, name, target)) else None
        if path in writing or path in files.grown or (entry is None and not stamp.is_directory):
            unfinished.append(name)
            skipped += [] if entry else [f"{shown(name)} is unreadable, or leads out of the folder"]
        elif entry is not None and (is_first or seeds.get(name) != entry.content):
            kept.append((entry._replace(path=b"files/" + name), stamp.mtime_ns))
    deleted = sorted(name for name in seeds if top + name not in files.listing)
    notes = [[at for _, at in kept], unfinished, deleted, skipped]
    described = files.entry(b"notes-%d" % job.spec.followed.index(folder), msgpack.packb(notes))
    return tree_of([*(entry for entry, _ in kept), described._replace(path=b"notes")])


def _inside(job: LocalJob, folder: str, name: bytes, target: bytes) -> bytes:
    """The relative target of a link that stays in the folder, such as an absolute ``latest``. Otherwise empty."""
    seen = (str(job.cwd).replace(job.directory, one) for one in (os.path.realpath(job.folder), *job.seen_paths()))
    for start in (*seen, image_layout.program_folder(job.spec) or job.cwd):
        parent = posixpath.dirname((top := os.fsencode(posixpath.join("/", start, folder, ""))) + name)
        if (full := posixpath.normpath(posixpath.join(parent, target))).startswith(top):
            return posixpath.relpath(full, parent)
    return b""
