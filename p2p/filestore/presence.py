"""Looks for the files of every stored tree, so that one that has vanished is found without a reader. Blocks.

A pass takes at most a day, and a single turn in a small store. One loss suggests more, so after a loss the next turn
checks everything. Contents are not read: `p2p.filestore.freeing.cleaner` does that once a week.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from p2p.filestore.storing.store import HeldTree, Store

PASS_SECONDS = 86_400.0
LEAST_FILES_PER_SECOND = 20.0


class PresenceCheck:
    """For one thread at a time. Any thread may set `is_urgent`."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._left: list[HeldTree] = []  # of the current pass
        self._files_per_second = LEAST_FILES_PER_SECOND
        self._due = 0.0  # files; negative after a large tree
        self.is_urgent = False

    def advance(self, seconds: float, must_stop: Callable[[], bool] = bool) -> None:
        """Checks the share of the trees that is due for `seconds`."""
        self._store.check_folders()
        is_urgent, self.is_urgent = self.is_urgent, False
        if is_urgent or not self._left:
            self._begin_pass()
        self._due += self._files_per_second * seconds
        while self._left and (is_urgent or self._due > 0) and not must_stop():
            held = self._left.pop()
            self._store.check(held.root)
            self._due -= 0 if is_urgent else _files_of(held)

    def _begin_pass(self) -> None:
        self._left = self._store.held()
        random.shuffle(self._left)  # a node that restarts often still reaches every tree
        self._files_per_second = max(sum(map(_files_of, self._left)) / PASS_SECONDS, LEAST_FILES_PER_SECOND)
        self._due = min(self._due, 0.0)


def _files_of(held: HeldTree) -> int:
    return held.files + 1  # with its list
