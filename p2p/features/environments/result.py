"""The result of a build: a tree with the files that it created or changed, and a manifest in that tree."""

from __future__ import annotations

import os
import re
import shlex
from typing import NamedTuple

import msgpack

from p2p.features.environments import modules
from p2p.features.environments.host import Python
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer.tree import Entry, Tree

VERSION = 1  # part of every key, so a node never meets another
MANIFEST = b".p2p-result"
WARNINGS = b".p2p-warnings"  # the lines that a build has added with `warn`
INTERPRETER = re.compile(rb"(.*)/bin/python[0-9.]*")


def warn(text: str) -> str:
    """A line for a build's script, which gives a warning to every job that uses the result."""
    return f"printf '%s\\n' {shlex.quote(text)} | tee -a \"$P2P_BUILD_DIR/work/{WARNINGS.decode()}\" >&2"


class BuildManifest(NamedTuple):
    """Paths are relative to the job's directory."""

    built_in: bytes  # the absolute path of the build's directory
    environments: list[bytes]  # the directories that are Python or conda environments
    deleted: list[bytes]
    links: dict[bytes, bytes]  # that lead out of the directory, which a tree cannot have
    relocated: list[bytes]  # the files that contain `built_in`, and each pyvenv.cfg
    variables: dict[str, str]  # see `activation`

    def packed(self) -> bytes:
        return bytes(msgpack.packb(self, unicode_errors="surrogateescape"))


class BuildResult(NamedTuple):
    """A decoded result, divided by how its files reach a job."""

    tree: Tree
    manifest: BuildManifest
    shared: Tree  # the files of environments
    private: Tree  # the others
    relocated: list[Entry]  # in neither of the two
    warnings: list[str]
    uncompiled: dict[bytes, tuple[str, list[Entry]]]  # by environment: its Python, and the sources for `late_bytecode`

    @classmethod
    def load(cls, store: Store, root: str) -> BuildResult:
        """Blocks. Raises Missing."""
        tree = store.tree(root)
        stored = next(entry for entry in tree.entries if entry.path == MANIFEST)
        if not store.is_sound(stored.object):
            store.lose([stored.object])
            raise Missing("the manifest of an environment is damaged on this disk")
        raw = store.read_object(stored.object, stored.size)
        manifest = BuildManifest(*msgpack.unpackb(raw, unicode_errors="surrogateescape"))
        texts = (store.read_object(entry.object, entry.size) for entry in tree.entries if entry.path == WARNINGS)
        return cls.of(tree, manifest, b"".join(texts))

    @classmethod
    def of(cls, tree: Tree, manifest: BuildManifest, warnings: bytes) -> BuildResult:
        tops, moved = tuple(top + b"/" for top in manifest.environments), set(manifest.relocated)
        plain = [entry for entry in tree.entries if entry.path not in moved and entry.path not in (MANIFEST, WARNINGS)]
        # The parts are never encoded. Their `raw` only gives each a root of its own, by which a job's copy passes to
        # the next job. The build's random path is known before its files are hashed.
        shared = Tree(tuple(entry for entry in plain if entry.path.startswith(tops)), manifest.built_in + b" shared")
        private = Tree(
            tuple(entry for entry in plain if not entry.path.startswith(tops)), manifest.built_in + b" private"
        )
        relocated = [entry for entry in tree.entries if entry.path in moved]
        lines = warnings.decode(errors="replace").splitlines()
        return cls(tree, manifest, shared, private, relocated, lines, _uncompiled(shared, manifest))


def _uncompiled(shared: Tree, manifest: BuildManifest) -> dict[bytes, tuple[str, list[Entry]]]:
    files, found = {entry.path: entry for entry in shared.entries if entry.is_file}, {}
    links = ((INTERPRETER.fullmatch(path), to) for path, to in manifest.links.items())
    for top, python in {link[1]: os.fsdecode(to) for link, to in links if link and to.startswith(b"/")}.items():
        if top in manifest.environments and len(sources := modules.uncompiled(files, top)) > modules.FEW:
            found[top] = python, [files[path] for path in sources]
    return found


class Prepared(NamedTuple):
    """A result, and how one job is to use it."""

    result: BuildResult
    python: Python | None  # for its virtual environment
    command: list[str] | None  # replaces the job's
    bytecode: Tree | None = None  # see `late_bytecode`

    @property
    def environments(self) -> list[Tree]:
        """The files of which a job without overlays gets private copies."""
        return [self.result.shared] if self.bytecode is None else [self.result.shared, self.bytecode]
