"""Remembers the delivered files that a source has lost by resuming from an earlier snapshot, and warns about them.

The node cannot tell a game that was played again from a model that was saved again, so it delivers both. The names
are kept beside the ledger, where they outlast a restart of the node. Blocks. Call it on the job's behalf.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress

import msgpack

from coordination.job_warnings import FOLLOWED_WENT_BACK, JobWarning, first_of
from p2p.features.components.delivery.ledger import CORRUPT
from p2p.features.components.delivery.local_folder import LocalFolder
from p2p.features.components.delivery.plan import DeliveryPlan
from p2p.transfer.tree import shown
from p2p.worker.folders.folder_scan import read_manifest
from p2p.worker.reports.small_files import write_new
from p2p.worker.snapshots import names

MOST_NAMES = 1_000  # for each effect
_EFFECTS = {
    "replayed": "These files had been delivered, and arrived again with other bytes. If they are games, a program "
    "that must use each once has to skip the names that it knows",
    "ahead": "Delivered lines stay, and may be followed by their repetitions. A database reuses its lost rowids, so a "
    "reader by rowid skips new rows",
    "lost": "These files had been delivered, and its new files may repeat them under other names",
}


class Repetitions:
    def __init__(self, local: LocalFolder) -> None:
        self._local = local
        self._file = local.state / "repetitions"
        self._names: dict[str, list[bytes]] = {}  # by effect; it is replaced whole, because `warnings` takes no lock

    def load(self) -> None:
        """Reads what was noted before a restart, or by another follower in the same directory."""
        if self._names:
            return
        with suppress(*CORRUPT):
            found = read_manifest(self._file)
            self._names = {effect: list(map(os.fsencode, paths)) for effect, paths in found.items()}

    def note(self, plan: DeliveryPlan) -> None:
        """Call it once the plan has been carried out."""
        new = {"replayed": plan.replayed, "ahead": plan.ahead, "lost": plan.lost}
        merged = dict(self._names)
        for effect, paths in new.items():
            if results := {name for name in paths if effect == "ahead" or not _is_save(name)}:
                merged[effect] = sorted(results.union(merged.get(effect, ())))[:MOST_NAMES]
        if merged != self._names:
            self._names = merged
            with suppress(OSError):
                write_new(self._file, msgpack.packb(merged))

    def warnings(self) -> Iterator[JobWarning]:
        """Does not block."""
        found, path = self._names, self._local.name
        for effect, text in _EFFECTS.items():
            if paths := found.get(effect):
                named = first_of(list(map(shown, paths)))
                yield FOLLOWED_WENT_BACK(f"{named} in {path!r}. {text}", path=path)


def _is_save(name: bytes) -> bool:
    """A follower expects a model or a checkpoint to be written again. This guess only spares it a warning."""
    return names.is_weights(name) and not names.is_separate(names.series_of(b"/" + name))
