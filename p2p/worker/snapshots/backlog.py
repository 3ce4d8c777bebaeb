"""Orders the saves of a snapshot that no other node has yet, and leaves out those that become obsolete meanwhile.

A program that keeps its last two saves has two new ones in every snapshot, once the link is slower than the program.
Sending both would double the work at risk, although the program soon deletes the older one. Its directory
stays in the snapshot, empty, because the resumed program may expect to delete it. Blocks.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection
from dataclasses import replace

from p2p.filestore.loans import LARGE_BYTES
from p2p.transfer.tree import Entry, Tree, tree_of
from p2p.worker.snapshots import saves
from p2p.worker.snapshots.capture import Capture, Files
from p2p.worker.snapshots.lending import is_unread
from p2p.worker.snapshots.names import name_of


class Backlog:
    """The saves in the `files` of a snapshot that has just been stored `without` some paths."""

    def __init__(self, capture: Capture, files: Files, without: Collection[bytes], history: bytes) -> None:
        self._capture, self._files, self._without, self._history = capture, files, set(without), history
        self._compared = capture.saves.settled
        stored = ((path, one) for path, one in self._compared.items() if path in files.entries and path not in without)
        self._versions = {path: one for path, one in stored if files.listing[path] == one.stamp}

    def unsent(self, sent: Collection[str]) -> list[Tree]:
        """A tree of the large files that are not `sent` for each save, the newest first."""
        by_save = defaultdict[int, list[Entry]](list)
        for path, (stamp, save) in self._versions.items():
            if stamp.size >= LARGE_BYTES and (entry := self._files.entries[path]).object not in sent:
                by_save[save].append(entry)
        return [tree_of(by_save[save]) for save in sorted(by_save, reverse=True)]

    def shrink(self, sent: Collection[str]) -> tuple[Tree, Tree, Tree] | None:
        """Stores the snapshot again if saves that are not `sent` have been replaced, and returns its trees: the whole,
        the outputs and the checkpoints. Raises KeyError if the store has lost a file."""
        capture, files, now = self._capture, self._files, self._capture.saves.settled
        if now is self._compared:
            return None
        self._compared, objects = now, {path: files.entries[path].object for path in self._versions}
        loans = capture.store.loans
        folders = saves.replaced(
            self._versions, now, lambda path: objects[path] not in sent and is_unread(loans, objects[path])
        )
        gone = {path for paths in folders.values() for path in paths}
        if not gone or self._is_mentioned(folders, gone):
            return None
        self._versions = {path: one for path, one in self._versions.items() if path not in gone}
        self._without |= gone
        with capture.of(files.listing) as new:
            files = replace(files, staging=new.staging, sources={})
            trees = (
                files.whole(self._without, self._history),
                files.outputs(self._without),
                files.checkpoints(self._without),
            )
            for tree in (tree for tree in trees if tree.entries):
                capture.store.add(tree, files.sources, link=True)
        return trees

    def _is_mentioned(self, folders: Collection[bytes], gone: Collection[bytes]) -> bool:
        """Whether a link or a small file that stays has the name of a replaced save, as for the best checkpoint."""
        pattern = re.compile(b"(?:" + b"|".join(re.escape(name_of(folder)) for folder in folders) + rb")(?![0-9])")
        staying = (
            entry for path, entry in self._files.entries.items() if path not in gone and path not in self._without
        )
        for entry in staying:
            is_saved = entry.path in self._versions and self._versions[entry.path].save and 0 < entry.size < LARGE_BYTES
            text = self._capture.store.read_object(entry.object, entry.size) if is_saved else b""
            if pattern.search(entry.content if entry.is_link else text):
                return True
        return any(map(pattern.search, self._files.outside_links.values()))
