"""Frees the space of old snapshots for a node that has no room for new files. Blocks. `StoreCleaner` decides when.

Superseded snapshots are normally deleted by the job's node (`old_trees`), but a holder may have been away or busy, and
a node that restarts forgets them. Spare snapshots are still recorded, so the leader must drop them first.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress

from coordination.leader.snapshots.recorder import OldSnapshots
from coordination.queue.commands import SpareSnapshot
from coordination.reads.files.spare_snapshots import Spare
from coordination.space.node_plan import spare_snapshots
from p2p.filestore.storing.store import Missing, Store


class SnapshotSpace:
    """The three functions query the leader, and raise one of `cleaner.NO_LEADER` without one. `needed` includes the
    trees that a job on this node is about to record."""

    def __init__(
        self,
        store: Store,
        *,
        old: Callable[[], OldSnapshots],
        give_up: Callable[[Sequence[SpareSnapshot]], object],
        needed: Callable[[Collection[str]], set[str]],
    ) -> None:
        self._store, self._old, self._give_up, self._needed = store, old, give_up, needed

    def drop_superseded(self) -> None:
        """Drops the trees of replaced snapshots, however recently they were used. A sweep frees their space."""
        self._drop(self._old().superseded)

    def drop_spare(self, lacking: int) -> None:
        """Drops the least valuable spare snapshots that free `lacking` bytes, or none if all of them would not."""
        spares = self._old().spare
        if chosen := spare_snapshots(self._own_objects(spares), lacking) if spares else []:
            self._give_up([spares[at].snapshot for at in chosen])
            self._drop({root for at in chosen for root in spares[at].roots})

    def _drop(self, roots: Iterable[str]) -> None:
        here = [held for root in roots if (held := self._store.find(root)) is not None]
        needed = self._needed([held.root for held in here]) if here else set()
        for held in here:
            if held.root not in needed:
                self._store.drop(held.root, unused_since=held.used_at)

    def _own_objects(self, spares: Sequence[Spare]) -> list[dict[str, int]]:
        """For each snapshot, the sizes of the objects that only spare snapshots refer to."""
        own = self._store.objects_only_in(root for spare in spares for root in spare.roots)
        return [{id: size for id, size in self._objects(spare.roots).items() if id in own} for spare in spares]

    def _objects(self, roots: Iterable[str]) -> dict[str, int]:
        sizes: dict[str, int] = {}
        for root in roots:
            with suppress(Missing):
                sizes |= self._store.object_bytes(self._store.tree(root))
        return sizes
