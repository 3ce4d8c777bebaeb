"""Reads what an attempt has done to its project: the difference between the uploaded tree and what the attempt left.

The result describes only the job, and no file of the project is changed here. A node's manifest is not trusted: a path
counts as deleted only if it was uploaded, and an invalid path is dropped.

`ProjectChanges` downloads the listings of both trees and the manifest, and compares first the files below the job's
start directory and then those above it. All its paths are relative to the top of the project, with slashes, and as this
system can store them. `Originals` remembers the names that had to change for that, and the links that were skipped, so
that `brought_files` can give the next job the files as this one wrote them.
"""

from __future__ import annotations

import json
import os
import posixpath
import stat
import tempfile
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from config.atomic_files import write_atomically
from coordination.http import link
from coordination.http.link import Address
from coordination.jobs.received import AnyRecord
from coordination.jobs.values.output_paths import contains
from coordination.jobs.values.sources import is_in_place
from p2p.merge.ledger import ProjectLedger, memory_of
from p2p.system import portable
from p2p.system.background import Background
from p2p.transfer import project_manifest
from p2p.transfer.content import CHUNK_BYTES, digest_of
from p2p.transfer.download import fetch_tree
from p2p.transfer.fetching.layout import RankConflict, lay_out, parents
from p2p.transfer.fetching.local_names import Names, as_bytes, as_text
from p2p.transfer.fetching.results import AttemptDownload, RankTree
from p2p.transfer.fetching.staging import Staging
from p2p.transfer.project_manifest import ABOVE, OUTPUT_DIR, USUAL_UMASK, ProjectManifest
from p2p.transfer.sending import repository
from p2p.transfer.sending.choose import folders_above
from p2p.transfer.tree import BadTree, Entry, Tree, check_entry, shown, tree_of

if TYPE_CHECKING:
    from coordination.jobs.records import FileTree


class WrittenEntry(NamedTuple):
    """A file, link or empty folder that is not as it was uploaded. `tree` has its content."""

    entry: Entry
    tree: Tree
    mtime_ns: int | None


class _Member(NamedTuple):
    """The trees of a job, or of one member of a gang. Its `manifest` is None if none was stored."""

    outputs: Tree
    project: Tree
    manifest: ProjectManifest | None


class _Found(NamedTuple):
    """`path` is where the entry goes, and `source` its path in the manifest. Both are from the top, as on the node."""

    path: bytes
    source: bytes
    entry: Entry
    tree: Tree
    is_from_output_dir: bool = False


def start_of(record: AnyRecord) -> str:
    """Where in the project a job starts. Empty for its top."""
    cwd = posixpath.normpath(record.get("cwd") or ".")
    return cwd if record.get("working_dir") and cwd != "." and not cwd.startswith("/") else ""


def is_same(entry: Entry | None, other: Entry | None) -> bool:
    """Whether both exist, and have the same kind and content."""
    if entry is None or other is None:
        return False
    return stat.S_IFMT(entry.mode) == stat.S_IFMT(other.mode) and entry.content == other.content


class ProjectChanges:
    """`written` has new contents and permissions, and `times` the new modification times of all else. `deleted` are
    uploaded paths, of which a folder follows its contents. `from_output_dir` are those of `written` that the job wrote
    outside the project. The caller saves `originals` if the files go into the project, which is at `left.into`.
    Blocks. Raises Unavailable, BadTree and OSError."""

    def __init__(self, record: AnyRecord, left: AttemptDownload, address: Address) -> None:
        self.start, self._address = start_of(record), address
        root = record.get("working_dir")
        uploaded = self._request_tree(root) if root else None
        self._members = {part.rank: self._read(part) for part in left.parts}
        self.uploaded_tree = uploaded.result() if uploaded else tree_of(())
        self._record = record
        self._top = left.into
        self._given = self.uploaded_tree.by_path()
        # The job's repository is a partial copy, so none of its changes may reach the user's.
        self._is_apart = repository.is_inside if repository.NAME in self._given else lambda path: False
        self._given = {path: entry for path, entry in self._given.items() if not self._is_apart(path)}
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
        self.skipped = {as_text(path) for manifest in manifests for path in manifest.skipped}
        self.copied = {as_text(path) for manifest in manifests for path in manifest.copied}
        self.conflicts: list[RankConflict] = []  # between the members of a gang
        self.warnings = _about_volumes(manifests)
        if self._is_apart(repository.NAME) and ".git" in self.skipped:
            self.skipped.remove(".git")
            self.warnings.append("the job's changes to its copy of .git, such as commits, do not come back")
        self.written: dict[str, WrittenEntry] = {}
        self.from_output_dir: set[str] = set()
        self._gone = {path for manifest in manifests for path in manifest.deleted} & self._given.keys() - {b""}
        self.originals = Originals(left.into)
        self._names = self.originals.names_for(self._given, self._gone)
        stored = (entry for entry in self.uploaded_tree.entries if not self._is_recorded_link(entry))
        self.uploaded = {self._local(entry.path): entry for entry in stored if entry.path in self._given}
        self._has_sources = any(map(is_in_place, record.get("from") or ()))
        self._shift = _not_in_future(manifests)
        self._skipped_links: list[Entry] = []
        self._paths = {raw: self._local(raw) for raw in self._given}  # also gets those that are written
        self._add(self._below_start(), self.start)
        self._add({rank: self._above_start(member) for rank, member in self._members.items()}, "")
        self.warnings += self._names.warnings(self._skipped_links)
        for raw in self._gone:
            self.originals.links.pop(as_text(raw), None)
        self.folders = folders_above(self.written)
        known = self.uploaded.keys() | self.uploaded_folders
        gone = set(map(self._local, self._gone))
        self.deleted = sorted((gone & known) - self.written.keys() - self.folders, reverse=True)
        self.times = {
            path: self._shift.get(time_ns, time_ns)
            for manifest in reversed(manifests)
            for raw, time_ns in manifest.times.items()
            if (path := self._paths.get(raw, "")) in known or path in self.folders
        }
        self.folder_modes = {
            path: mode
            for manifest in reversed(manifests)
            for raw, mode in manifest.folder_modes.items()
            if (path := self._paths.get(raw, "")) in self.uploaded_folders or path in self.folders
        }

    def _local(self, raw: bytes) -> str:
        return os.fsdecode(self._names.local(raw))

    def _is_recorded_link(self, entry: Entry) -> bool:
        return entry.is_link and as_text(entry.path) in self.originals.links

    @cached_property
    def uploaded_folders(self) -> set[str]:
        empty = {path for path, entry in self.uploaded.items() if stat.S_ISDIR(entry.mode)}
        return folders_above(self.uploaded) | empty

    def _request_tree(self, root: str) -> Background[Tree]:
        return Background(partial(fetch_tree, root, [self._address]))

    def _read(self, part: RankTree) -> _Member:
        outputs = self._request_tree(part.root)
        if not part.project:
            return _Member(outputs.result(), outputs.result(), None)
        project = self._request_tree(part.project["root"])
        content = _only_part(part.project, self._address)
        return _Member(outputs.result(), project.result(), self._manifest_in(project.result(), content))

    def _manifest_in(self, project: Tree, content: bytes) -> ProjectManifest:
        """Downloads the manifest, unless it is this `content`."""
        entry = next((entry for entry in project.entries if entry.path == project_manifest.PATH), None)
        if entry is None or not entry.is_file:
            raise BadTree("the job's files have no manifest of the project")
        if digest_of(content) == entry.content:
            return ProjectManifest.unpacked(content)
        with tempfile.TemporaryDirectory(prefix="p2p-") as place:
            staging = Staging(Path(place, "manifest"), [entry])
            staging.download(project, self._address, {}, lambda size: lambda done: None)
            return ProjectManifest.unpacked(staging.take(entry).read_bytes())

    def _below_start(self) -> dict[int, list[_Found]]:
        """The files of $P2P_OUTPUT_DIR stay together, in a folder of their own if one would replace the user's."""
        start = os.fsencode(self.start)
        found = {rank: self._outputs_of(member) for rank, member in self._members.items()}
        others = [file for files in found.values() for file in files if file.is_from_output_dir]
        is_member = "." in self._record["id"]  # its files go to its own folder
        taken = None if is_member else next((file for file in others if self._is_users(file.path, file.entry)), None)
        if taken is None:
            self._gone -= {path for file in others for path in (file.path, *parents(file.path))}
            return found
        folder = posixpath.join(start, OUTPUT_DIR)
        while any(self._is_users(folder + b"/" + file.entry.path, file.entry) for file in others):
            folder += b"_"
        why = f"because the project has its own {shown(taken.path)}"
        self.warnings.append(f"the files that the job wrote outside the project are in {shown(folder)}, {why}")
        for files in found.values():
            for at, file in enumerate(files):
                if file.is_from_output_dir:
                    files[at] = file._replace(path=folder + b"/" + file.entry.path)
        return found

    def _outputs_of(self, member: _Member) -> list[_Found]:
        """A stored manifest may not list $P2P_OUTPUT_DIR, and a snapshot without outputs offers its checkpoints
        instead. In both cases, no declared output has the path."""
        listed = set(member.manifest.output_dir if member.manifest else ())
        declared = [path.lstrip("/") for path in self._record.get("output_paths") or ["."]]
        start = os.fsencode(self.start)
        found = []
        for entry in member.outputs.entries:
            path = posixpath.join(start, entry.path)
            is_declared = any("{" in output or contains(output, as_text(entry.path)) for output in declared)
            found.append(_Found(path, path, entry, member.outputs, entry.path in listed or not is_declared))
        return found

    def _is_users(self, raw: bytes, entry: Entry) -> bool:
        """Whether the entry would displace something uploaded that no run has created."""
        obstacles = [path for path in parents(raw) if self._given.get(path)]
        old = self._given.get(raw)
        if old is not None and not is_same(old, entry):
            obstacles.append(raw)
        elif old is None and raw in self._given and not stat.S_ISDIR(entry.mode):
            return True
        return any(not self._is_brought(path) for path in obstacles)

    def _is_brought(self, raw: bytes) -> bool:
        return self._local(raw) in self._ledger.files or as_text(raw) in self.originals.links

    @cached_property
    def _ledger(self) -> ProjectLedger:
        return ProjectLedger(self._top)

    def _above_start(self, member: _Member) -> list[_Found]:
        if member.manifest is None:
            return []
        above = (entry for entry in member.project.entries if entry.path.startswith(ABOVE + b"/"))
        entries = [entry._replace(path=entry.path.partition(b"/")[2]) for entry in above]
        links = [Entry(path, stat.S_IFLNK | 0o777, 0, target) for path, target in member.manifest.links.items()]
        valid = filter(_is_valid, (*entries, *links))
        return [_Found(entry.path, entry.path, entry, member.project) for entry in valid]

    def _add(self, found: Mapping[int, Sequence[_Found]], folder: str) -> None:
        """Adds the files of each rank that differ from the upload. They are all in `folder`."""
        prefix = self._names.local(os.fsencode(folder)) + b"/" if folder else b""
        local: dict[int, list[Entry]] = {rank: [] for rank in found}
        origins: dict[tuple[int, bytes], _Found] = {}
        for rank, files in found.items():
            for file in files:
                if self._is_apart(file.path) or not self._differs(rank, file):
                    continue
                if portable.WINDOWS and file.entry.is_link:
                    self._skip_link(rank, file)
                    continue
                path = self._claim(file.path).removeprefix(prefix)
                local[rank].append(file.entry._replace(path=path))
                origins[rank, path] = file
        layout = lay_out(local)
        self.conflicts += layout.conflicts
        for path, placed in layout.placed.items():
            file = origins[placed.rank, placed.entry.path]
            self.written[os.fsdecode(prefix + path)] = WrittenEntry(
                file.entry, file.tree, self._time_of(placed.rank, file)
            )
            if file.is_from_output_dir:
                self.from_output_dir.add(os.fsdecode(prefix + path))

    def _claim(self, raw: bytes) -> bytes:
        """Returns the local path of a file that the job has written."""
        for path in (raw, *parents(raw)):
            self.originals.links.pop(as_text(path), None)
            if path in self._paths:
                break
            self._paths[path] = self._local(path)
        local = self._names.local(raw)
        self.originals.note(local, raw)
        return local

    def _skip_link(self, rank: int, file: _Found) -> None:
        self._skipped_links.append(file.entry)
        time_ns = self._time_of(rank, file) or time.time_ns()
        command = list(self._record.get("command") or ())
        self.originals.links[as_text(file.path)] = SkippedLink(as_text(file.entry.content), time_ns, command)

    def _time_of(self, rank: int, file: _Found) -> int | None:
        manifest = self._members[rank].manifest
        time_ns = None if manifest is None else manifest.times.get(file.source)
        return None if time_ns is None else self._shift.get(time_ns, time_ns)

    def _differs(self, rank: int, file: _Found) -> bool:
        entry = file.entry
        old = self._given.get(file.path)
        if old is None:
            return not (stat.S_ISDIR(entry.mode) and file.path in self._given)
        if file.is_from_output_dir:
            return not is_same(old, entry)
        if self._has_sources and (manifest := self._members[rank].manifest) and file.path not in manifest.times:
            return False  # any difference is that of another job's outputs, which were put over the upload
        return not is_same(old, entry) or (self.has_modes and entry.is_file and old.mode != entry.mode)


def _only_part(tree: FileTree, address: Address) -> bytes:
    """The unverified content of a tree with one small file, which needs no listing. Empty for any other tree, and after
    an error."""
    if tree["files"] != 1 or tree["size"] > CHUNK_BYTES:
        return b""
    try:
        with closing(link.Link(address)) as node, node.get(f"/trees/{tree['root']}/parts?parts=0") as response:
            return response.read(CHUNK_BYTES)
    except (link.LinkBroken, link.LinkRefused):
        return b""


def _about_volumes(manifests: Sequence[ProjectManifest]) -> list[str]:
    warnings = []
    if any(manifest.ignores_chmod for manifest in manifests):
        warnings.append("the node's file system ignores chmod, so permissions that the job set may not have come back")
    if any(manifest.ignores_case for manifest in manifests):
        warnings.append("the node's file system ignores letter case, so names such as A and a were one file there")
    return warnings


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


# -- names and links that this system cannot store ---------------------------------------------------------------------


class SkippedLink(NamedTuple):
    target: str
    mtime_ns: int
    command: list[str]  # of the job that created it


class Originals:
    """The original names and the skipped links of a project's results. `names` has the original last component of each
    local path that was renamed. `links` are by original path."""

    def __init__(self, top: Path) -> None:
        self._file = memory_of(top) / "originals.json"
        self.names: dict[str, str] = {}
        self.links: dict[str, SkippedLink] = {}
        with suppress(FileNotFoundError, ValueError):
            stored = json.loads(self._file.read_bytes())
            self.names = stored["names"]
            self.links = {path: SkippedLink(*row) for path, row in stored["links"].items()}

    def original(self, path: str, unchanged: Collection[str] = ()) -> str:
        """A local path as a job sees it. The `unchanged` files and folders keep their local names."""
        folder, name = posixpath.split(path)
        if path not in unchanged:
            name = self.names.get(path, name)
        return posixpath.join(self.original(folder, unchanged), name) if folder else name

    def names_for(self, uploaded: Iterable[bytes], deleted: Collection[bytes]) -> Names:
        """The local names for the result of a job. `uploaded` includes the folders."""
        names = Names(())
        names.keep(uploaded, deleted, {as_bytes(path): as_bytes(name) for path, name in self.names.items()})
        return names

    def note(self, local: bytes, original: bytes) -> None:
        """Records the components in which the two paths differ."""
        while local != original:
            path = as_text(local)
            local, local_name = posixpath.split(local)
            original, name = posixpath.split(original)
            if name != local_name:
                self.names[path] = as_text(name)

    def save(self) -> None:
        """Call it within `ProjectLedger.updated`."""
        if self.names or self.links:
            write_atomically(self._file, json.dumps({"names": self.names, "links": self.links}).encode())
        else:
            self._file.unlink(missing_ok=True)
