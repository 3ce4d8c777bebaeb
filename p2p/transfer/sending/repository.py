"""Adds a project's git repository to its upload, if ``.p2pignore`` has the line ``!/.git/``. Blocks.

The job gets the history, the branches and the index. Remotes, hooks and logs stay here, because they may contain
credentials, and only a few known settings are copied. A linked work tree becomes an ordinary repository.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import reduce
from pathlib import Path

from p2p.transfer.sending import git
from p2p.transfer.sending.scan import Scanned, all_files, merged, scan
from p2p.transfer.tree import BadTree, tree_of

NAME = b".git"
_SHARED = ("refs", "packed-refs", "reftable", "shallow", "info/exclude", "info/attributes")  # by all work trees
_OF_WORK_TREE = ("HEAD", "index", "sharedindex.*")
_SETTINGS = (
    r"^(core\.(repositoryformatversion|filemode|autocrlf|eol)|extensions\.(objectformat|refstorage)"
    r"|user\.(name|email))$"
)
_OBJECTS = re.compile(rb"[0-9a-f]{2}/[0-9a-f]+|pack/\w+-\w+\.(?:pack|idx)")


def is_inside(path: bytes) -> bool:
    return path.partition(b"/")[0].lower() == NAME


class Repository:
    """That of the checkout `top`. Raises BadTree."""

    def __init__(self, top: Path) -> None:
        self._top = top
        try:
            places = git.output(top, ["rev-parse", "--git-dir", "--git-common-dir"]).splitlines()
            counts = git.output(top, ["-c", "core.quotepath=false", "count-objects", "-v"])
            own, shared = (top / place for place in places)
            stores = [shared / "objects", *map(Path, re.findall(r"(?m)^alternate: (.*)", counts))]
        except (git.GitFails, ValueError) as error:
            raise BadTree(f".git cannot be sent: {error}") from None
        # Each part is a folder, its place in the repository, and its paths to send.
        self._parts = [(shared, b"", list(_files(shared, _SHARED))), (own, b"", list(_files(own, _OF_WORK_TREE)))]
        self._parts += [(store, b"objects/", list(filter(_OBJECTS.fullmatch, all_files(store)))) for store in stores]

    @property
    def size(self) -> int:
        total = 0
        for folder, _, paths in self._parts:
            for path in paths:
                with suppress(OSError):
                    total += (folder / os.fsdecode(path)).stat().st_size
        return total

    def generated_files(self) -> dict[bytes, bytes]:
        """The settings, and files that keep the two folders without which git sees no repository."""
        lines = ["[core]", "bare = false"]
        with suppress(git.GitFails):
            for setting in git.output(self._top, ["config", "-z", "--get-regexp", _SETTINGS]).split("\0")[:-1]:
                key, _, value = setting.partition("\n")
                section, _, name = key.partition(".")
                quoted = re.sub(r'["\\]', r"\\\g<0>", value).replace("\n", " ")
                lines += [f"[{section}]", f'{name} = "{quoted}"']
        files = {b"config": os.fsencode("\n".join([*lines, ""])), b"objects/info/packs": b"", b"refs/.keep": b""}
        return {NAME + b"/" + path: content for path, content in files.items()}

    def added_to(self, generated: Scanned) -> Scanned:
        parts = (_below(NAME + b"/" + place, scan(folder, paths)) for folder, place, paths in self._parts)
        return reduce(merged, parts, generated)


def _files(folder: Path, patterns: tuple[str, ...]) -> Iterator[bytes]:
    for path in (path for pattern in patterns for path in folder.glob(pattern)):
        for file in path.rglob("*") if path.is_dir() else [path]:
            if file.is_file() and file.suffix != ".lock":
                yield os.fsencode(file.relative_to(folder).as_posix())


def _below(prefix: bytes, scanned: Scanned) -> Scanned:
    entries = (entry._replace(path=prefix + entry.path) for entry in scanned.tree.entries if entry.is_file)
    return replace(scanned, tree=tree_of(entries), times={prefix + path: ns for path, ns in scanned.times.items()})
