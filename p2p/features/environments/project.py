"""The files and variables that a job brings, and digests of the parts that a build depends on."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping
from fnmatch import fnmatchcase
from functools import cached_property
from typing import Any, NamedTuple

import msgpack

from coordination.jobs.values.project_tools import MAX_TEXT_BYTES, decoded
from p2p.filestore.storing.store import Store
from p2p.transfer.content import digest_of
from p2p.transfer.tree import Entry, Tree, tree_of


class Reads(NamedTuple):
    """What a build has read, by paths in the job's folder."""

    files: Collection[bytes]  # an input counts as one file
    folders: Collection[bytes] = ()  # whose entries it listed


def digest(*parts: Any) -> str:
    return digest_of(msgpack.packb(parts, unicode_errors="surrogateescape")).hex()[:32]


class Project:
    """A job's working directory and its inputs. Creating one and `text` block."""

    def __init__(self, store: Store, tree: Tree, inputs: Mapping[str, str]) -> None:
        self._store, self.tree = store, tree
        self.entries = self.tree.by_path()
        self.inputs = {os.fsencode(path): root for path, root in inputs.items()}

    def with_files(self, files: Iterable[Entry]) -> Project:
        """The project with these files of the store added or replaced. Raises BadTree."""
        entries = {entry.path: entry for entry in (*self.tree.entries, *files)}
        return Project(
            self._store, tree_of(entries.values()), {os.fsdecode(p): root for p, root in self.inputs.items()}
        )

    def has(self, path: str) -> bool:
        return self.entries.get(os.fsencode(path)) is not None

    def text(self, path: str) -> str:
        """The start of a file, or "" if there is no such file."""
        entry = self.entries.get(os.fsencode(path))
        if entry is not None and entry.is_link:
            target = os.path.join(os.path.dirname(entry.path), entry.content)  # noqa: PTH118, PTH120 - bytes
            entry = self.entries.get(os.path.normpath(target))
        if entry is None or not entry.size:
            return ""
        return decoded(self._store.read_object(entry.object, min(entry.size, MAX_TEXT_BYTES)))

    def named(self, names: Collection[str]) -> list[bytes]:
        """The files with one of these names, in any directory."""
        wanted = set(map(os.fsencode, names))
        return [entry.path for entry in self.tree.entries if entry.path.rpartition(b"/")[2] in wanted]

    def matching(self, pattern: str) -> list[bytes]:
        """The files and inputs that a path or a pattern selects. A directory selects everything in it."""
        wanted = os.fsencode(pattern)
        shapes = {wanted, wanted + b"/*", wanted.replace(b"**/", b"")}

        def is_selected(path: bytes) -> bool:
            is_named = wanted in (b".", path) or path.startswith(wanted + b"/")
            return is_named or any(fnmatchcase(path, shape) for shape in shapes)

        files = [entry.path for entry in self.tree.entries if is_selected(entry.path)]
        return files + [path for path in self.inputs if is_selected(path) or wanted.startswith(path + b"/")]

    def digest_of(self, reads: Reads | None) -> str:
        """Changes when one of the files or listings does. None stands for everything. Does not block."""
        if reads is None:
            return digest(self.tree.root, sorted(self.inputs.items()))
        files = [(path, self.entries.get(path), self.inputs.get(path)) for path in sorted(reads.files)]
        return digest(files, [(path, self._children.get(path)) for path in sorted(reads.folders)])

    @cached_property
    def _children(self) -> dict[bytes, list[bytes]]:
        children: dict[bytes, list[bytes]] = {}
        for path in sorted(filter(None, self.entries)):
            children.setdefault(path.rpartition(b"/")[0], []).append(path)
        return children

    @cached_property
    def input_trees(self) -> dict[bytes, Tree]:
        """Blocks."""
        return {path: self._store.tree(root) for path, root in self.inputs.items()}

    def outline(self, *, sizes: bool) -> str:
        """A digest of what a command can learn without opening a file: paths, permissions, links, and which files are
        empty. With `sizes` it also covers their sizes. Blocks."""

        def rows(entries: Iterable[Entry]) -> list[tuple[Any, ...]]:
            return [(e.path, e.mode, e.size if sizes else e.size > 0, e.is_link and e.content) for e in entries]

        inputs = [(path, rows(tree.entries)) for path, tree in sorted(self.input_trees.items())]
        return digest(rows(self.tree.entries), inputs)

    def folders(self) -> list[bytes]:
        """The paths of all directories, including those of the inputs. Blocks."""
        found = {path for path, entry in self.entries.items() if entry is None}
        for top, tree in self.input_trees.items():
            steps = top.split(b"/")
            found.update(b"/".join(steps[:count]) for count in range(len(steps)))
            if not tree.is_single_file:
                found.update((top + b"/" + path).rstrip(b"/") for path, entry in tree.by_path().items() if not entry)
        return sorted(found)

    def own_reads(self, opened: Reads) -> Reads:
        """Reduces the paths that a build opened to those of this project."""
        files = {path for path in opened.files if self.entries.get(path) is not None}
        for top in self.inputs:
            if top in opened.files or any(path.startswith(top + b"/") for path in opened.files):
                files.add(top)
        return Reads(sorted(files), sorted(path for path in opened.folders if path in self.entries))
