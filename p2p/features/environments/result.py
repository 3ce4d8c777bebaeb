"""The result of a build: a tree with the files that it created or changed, and a manifest in that tree."""

from __future__ import annotations

from typing import NamedTuple

import msgpack

from p2p.features.environments.host import Python
from p2p.filestore.store import Missing, Store
from p2p.transfer.tree import Entry, Tree

VERSION = 1  # part of every key, so a node never meets another
MANIFEST = b".p2p-result"


class Manifest(NamedTuple):
    """Paths are relative to the job's directory."""

    built_in: bytes  # the absolute path of the build's directory
    environments: list[bytes]  # the directories that are Python or conda environments
    deleted: list[bytes]
    links: dict[bytes, bytes]  # that lead out of the directory, which a tree cannot have
    relocated: list[bytes]  # the files that contain `built_in`, and each pyvenv.cfg
    variables: dict[str, str]  # see `activation`

    def packed(self) -> bytes:
        return bytes(msgpack.packb(self, unicode_errors="surrogateescape"))


class Result(NamedTuple):
    """A decoded result, divided by how its files reach a job."""

    tree: Tree
    manifest: Manifest
    shared: Tree  # the files of environments
    private: Tree  # the others
    relocated: list[Entry]  # in neither of the two

    @classmethod
    def load(cls, store: Store, root: str) -> Result:
        """Blocks. Raises Missing."""
        tree = store.tree(root)
        stored = next(entry for entry in tree.entries if entry.path == MANIFEST)
        if not store.is_sound(stored.object):
            store.lose([stored.object])
            raise Missing("the manifest of an environment is damaged on this disk")
        raw = store.object_path(stored.object).read_bytes()
        manifest = Manifest(*msgpack.unpackb(raw, unicode_errors="surrogateescape"))
        tops, moved = tuple(top + b"/" for top in manifest.environments), set(manifest.relocated)
        plain = [entry for entry in tree.entries if entry is not stored and entry.path not in moved]
        # The parts are never encoded. Their `raw` only gives each a root of its own.
        shared = Tree(tuple(entry for entry in plain if entry.path.startswith(tops)), f"{root} shared".encode())
        private = Tree(tuple(entry for entry in plain if not entry.path.startswith(tops)), f"{root} private".encode())
        return cls(tree, manifest, shared, private, [entry for entry in tree.entries if entry.path in moved])


class Prepared(NamedTuple):
    """A result, and how one job is to use it."""

    result: Result
    python: Python | None  # for its virtual environment
    command: list[str] | None  # replaces the job's
