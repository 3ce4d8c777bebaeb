"""Uploads a folder with names and links that this system cannot store. Pure."""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from p2p.transfer.sending.choose import folders_above
from p2p.transfer.sending.scan import Scanned
from p2p.transfer.tree import Entry, tree_of


class Renaming(NamedTuple):
    """`paths` has the path in the tree for each local file or folder that gets another. `links` has the target and the
    modification time of each link to add."""

    paths: Mapping[bytes, bytes] = {}
    links: Mapping[bytes, tuple[bytes, int]] = {}

    def in_tree(self, path: bytes) -> bytes:
        return self.paths.get(path, path)

    def apply(self, scanned: Scanned) -> Scanned:
        """Raises BadTree."""
        filled = set(map(os.fsencode, folders_above(map(os.fsdecode, self.links))))
        entries = [entry._replace(path=self.in_tree(entry.path)) for entry in scanned.tree.entries]
        entries = [entry for entry in entries if not (stat.S_ISDIR(entry.mode) and entry.path in filled)]
        times = {self.in_tree(path): time_ns for path, time_ns in scanned.times.items()}
        for path, (target, time_ns) in self.links.items():
            entries.append(Entry(path, stat.S_IFLNK | 0o777, 0, target))
            times[path] = time_ns
        return replace(scanned, tree=tree_of(entries), times=times)
