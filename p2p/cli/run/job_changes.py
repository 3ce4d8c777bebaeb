"""Reads what an attempt has done to its project: the difference between the uploaded tree and what the attempt left.

All paths are relative to the top of the project, with slashes, and as this system can store them.
"""

from __future__ import annotations

import os
import posixpath
import stat
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from coordination.http.link import Address
from coordination.jobs.received import AnyRecord
from coordination.jobs.values.sources import is_in_place
from p2p.system import portable
from p2p.transfer import project_manifest
from p2p.transfer.download import fetch_tree
from p2p.transfer.fetching import local_names
from p2p.transfer.fetching.layout import Conflict, lay_out
from p2p.transfer.fetching.results import Left, Part
from p2p.transfer.fetching.staging import Staging
from p2p.transfer.project_manifest import ABOVE, USUAL_UMASK, ProjectManifest
from p2p.transfer.sending.choose import folders_above
from p2p.transfer.tree import BadTree, Entry, Tree, check_entry, tree_of


class Written(NamedTuple):
    """A file, link or empty folder that is not as it was uploaded. `tree` has its content."""

    entry: Entry
    tree: Tree
    mtime_ns: int | None


class _Member(NamedTuple):
    """The trees of a job, or of one member of a gang. A node of an older release reports no `manifest`."""

    outputs: Tree
    project: Tree
    manifest: ProjectManifest | None


def start_of(record: AnyRecord) -> str:
    """Where in the project a job starts. Empty for its top."""
    cwd = posixpath.normpath(record.get("cwd") or ".")
    return cwd if record.get("working_dir") and cwd != "." and not cwd.startswith("/") else ""


def is_same(one: Entry | None, other: Entry | None) -> bool:
    """Whether both exist, and have the same kind and content."""
    if one is None or other is None:
        return False
    return stat.S_IFMT(one.mode) == stat.S_IFMT(other.mode) and one.content == other.content


class JobChanges:
    """`written` has new contents and permissions, and `times` the new modification times of all else. `deleted` are
    uploaded paths, of which a folder follows its contents. Blocks. Raises Unavailable, BadTree and OSError."""

    def __init__(self, record: AnyRecord, left: Left, address: Address) -> None:
        self.start, self._address = start_of(record), address
        root = record.get("working_dir")
        self.uploaded_tree = fetch_tree(root, [address]) if root else tree_of(())
        self.uploaded = {os.fsdecode(entry.path): entry for entry in self.uploaded_tree.entries}
        self._members = {part.rank: self._read(part) for part in left.parts}
        manifests = [member.manifest for member in self._members.values() if member.manifest is not None]
        self.is_described = len(manifests) == len(self._members)
        self.is_complete = (
            self.is_described
            and not left.is_snapshot
            and all(manifest.is_complete for manifest in manifests)
            and (record.get("nodes", 1) == 1 or record["state"] == "completed")
        )
        self.has_modes = self.is_described and all(manifest.has_modes for manifest in manifests)
        self.umasks = {USUAL_UMASK, *(manifest.umask for manifest in manifests)}
        self.attempt_folders = [os.fsdecode(path) for manifest in manifests[:1] for path in manifest.paths]
        self.skipped = {os.fsdecode(path) for manifest in manifests for path in manifest.skipped}
        self.conflicts: list[Conflict] = []  # between the members of a gang
        self.warnings: list[str] = []
        self.written: dict[str, Written] = {}
        gone = {os.fsdecode(path) for manifest in manifests for path in manifest.deleted}
        self._has_sources = any(map(is_in_place, record.get("from") or ()))
        self._shift = _not_in_future(manifests)
        self._add({rank: self._below_start(member) for rank, member in self._members.items()}, self.start, gone)
        self._add({rank: self._above_start(member) for rank, member in self._members.items()}, "", gone)
        self.folders = folders_above(self.written)
        known = self.uploaded.keys() | self.uploaded_folders
        self.deleted = sorted((gone & known) - self.written.keys() - self.folders, reverse=True)
        self.times = {
            path: self._shift.get(time_ns, time_ns)
            for manifest in reversed(manifests)
            for raw, time_ns in manifest.times.items()
            if (path := os.fsdecode(raw)) in known or path in self.folders
        }
        self.folder_modes = {
            path: mode
            for manifest in reversed(manifests)
            for raw, mode in manifest.folder_modes.items()
            if (path := os.fsdecode(raw)) in self.uploaded_folders or path in self.folders
        }

    @cached_property
    def uploaded_folders(self) -> set[str]:
        empty = {path for path, entry in self.uploaded.items() if stat.S_ISDIR(entry.mode)}
        return folders_above(self.uploaded) | empty

    def _read(self, part: Part) -> _Member:
        outputs = fetch_tree(part.root, [self._address])
        if not part.project:
            return _Member(outputs, outputs, None)
        project = fetch_tree(part.project["root"], [self._address])
        entry = next((entry for entry in project.entries if entry.path == project_manifest.PATH), None)
        if entry is None or not entry.is_file:
            raise BadTree("the job's files have no manifest of the project")
        with tempfile.TemporaryDirectory(prefix="p2p-") as place:
            staging = Staging(Path(place, "manifest"), [entry])
            staging.download(project, self._address, {}, lambda size: lambda done: None)
            return _Member(outputs, project, ProjectManifest.unpacked(staging.take(entry).read_bytes()))

    def _below_start(self, member: _Member) -> list[tuple[Entry, Tree]]:
        return [(entry, member.outputs) for entry in member.outputs.entries]

    def _above_start(self, member: _Member) -> list[tuple[Entry, Tree]]:
        if member.manifest is None:
            return []
        above = (entry for entry in member.project.entries if entry.path.startswith(ABOVE + b"/"))
        entries = [entry._replace(path=entry.path.partition(b"/")[2]) for entry in above]
        links = [Entry(path, stat.S_IFLNK | 0o777, 0, target) for path, target in member.manifest.links.items()]
        return [(entry, member.project) for entry in (*entries, *links) if _is_valid(entry)]

    def _add(self, found: Mapping[int, Sequence[tuple[Entry, Tree]]], folder: str, gone: set[str]) -> None:
        """Adds the entries of each rank that differ from the upload. Their paths are relative to `folder`."""
        prefix = os.fsencode(folder) + b"/" if folder else b""
        changed = {
            rank: [(entry, tree) for entry, tree in pairs if self._differs(rank, prefix + entry.path, entry)]
            for rank, pairs in found.items()
        }
        if not any(changed.values()):
            return
        taken = (entry.path for path, entry in self.uploaded.items() if path not in gone)
        members = {rank: [entry for entry, _ in pairs] for rank, pairs in changed.items()}
        local, warnings = local_names.adapt(members, (path[len(prefix) :] for path in taken if path.startswith(prefix)))
        self.warnings += warnings
        origins: dict[tuple[int, bytes], tuple[Entry, Tree]] = {}
        for rank, pairs in changed.items():
            storable = (pair for pair in pairs if not (portable.WINDOWS and pair[0].is_link))
            origins |= {(rank, entry.path): pair for entry, pair in zip(local[rank], storable, strict=True)}
        layout = lay_out(local)
        self.conflicts += layout.conflicts
        for path, placed in layout.placed.items():
            entry, tree = origins[placed.rank, placed.entry.path]
            manifest = self._members[placed.rank].manifest
            time_ns = None if manifest is None else manifest.times.get(prefix + entry.path)
            shifted = None if time_ns is None else self._shift.get(time_ns, time_ns)
            self.written[os.fsdecode(prefix + path)] = Written(entry, tree, shifted)

    def _differs(self, rank: int, raw: bytes, entry: Entry) -> bool:
        old = self.uploaded.get(path := os.fsdecode(raw))
        if old is None:
            return not (stat.S_ISDIR(entry.mode) and path in self.uploaded_folders)
        if self._has_sources and (manifest := self._members[rank].manifest) and raw not in manifest.times:
            return False  # any difference is that of another job's outputs, which were put over the upload
        return not is_same(old, entry) or (self.has_modes and entry.is_file and old.mode != entry.mode)


def _is_valid(entry: Entry) -> bool:
    with suppress(BadTree):
        check_entry(entry)
        return True
    return False


def _not_in_future(manifests: Iterable[ProjectManifest]) -> dict[int, int]:
    """Earlier times, still ascending, for those that a node's fast clock has put into this machine's future.
    `make` would take such a file for newer than the user's next edit. A time after that clock was set on purpose."""
    now = time.time_ns()
    ahead = {ns for manifest in manifests for ns in manifest.times.values() if now < ns <= manifest.clock_ns}
    return {ns: now + 1_000 * rank for rank, ns in enumerate(sorted(ahead), 1)}
