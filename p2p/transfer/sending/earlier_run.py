"""Compares an upload with the project that an earlier run of a component has left. Pure."""

from __future__ import annotations

import stat
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from p2p.transfer.project_manifest import Continued
from p2p.transfer.tree import Entry, Tree


class EarlierRun(NamedTuple):
    """`id` is that of the component. `roots` has the project trees of its copies, by index and rank."""

    id: str
    roots: Mapping[int, Sequence[str]]
    project: Collection[Entry]

    def continued_by(self, upload: Tree) -> Continued:
        edited = {path for path, _ in _contents(self.project) ^ _contents(upload.entries)}
        return Continued({str(index): roots for index, roots in self.roots.items()}, sorted(edited))


def _contents(entries: Iterable[Entry]) -> set[tuple[bytes, bytes]]:
    return {(entry.path, entry.content) for entry in entries if not stat.S_ISDIR(entry.mode)}
