"""Writes the snapshots that workers offer to the journal. `snapshot_offers` decides which."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from coordination.errors import Refused
from coordination.leader.snapshot_offers import SnapshotOffer, SnapshotOffers
from coordination.queue import commands as c
from coordination.queue.snapshot_table import Snapshot


class Leader(Protocol):
    """The part of the dispatcher that this module uses."""

    level: Callable[[], int]

    def check_leads(self) -> None: ...
    def now_ms(self) -> int: ...
    def mono_ms(self) -> int: ...
    async def propose(self, command: c.Command) -> Any: ...


class SnapshotReceipt(NamedTuple):
    """`serials`: for each offer, its newest recorded candidate. `clock_ms` is the leader's clock, by which the members
    of a gang take their snapshots at the same time."""

    serials: Sequence[int]
    clock_ms: int


class SnapshotKeeper:
    """Part of the dispatcher. Workers repeat their offers, so a new leader needs nothing from the previous one."""

    def __init__(self, dispatcher: Leader) -> None:
        self._dispatcher, self._offers = dispatcher, SnapshotOffers()

    async def offer(self, offers: Sequence[SnapshotOffer]) -> SnapshotReceipt:
        """Raises Refused: 409 while a voter cannot read snapshots, and 422 for one that no voter could apply."""
        dispatcher = self._dispatcher
        dispatcher.check_leads()
        if dispatcher.level() < c.SNAPSHOTS:
            raise Refused(409, "snapshots are recorded once every voter is upgraded; nothing was done")
        for offer in offers:
            _check(offer)
        now, now_ms = dispatcher.mono_ms(), dispatcher.now_ms()
        chosen = [(offer, members) for offer in offers if (members := self._offers.choose(offer, now))]
        items = tuple(
            c.JobSnapshot(
                offer.job,
                offer.attempt,
                now_ms - now + max(one.taken for one in members),
                tuple(one.packed for one in members),
            )
            for offer, members in chosen
            if any(one.packed for one in members)
        )
        if items:
            await dispatcher.propose(c.KeepSnapshots(now_ms, items))
        for offer, members in chosen:
            self._offers.note_recorded(offer, members, now)
        return SnapshotReceipt([self._offers.recorded_serial(offer) for offer in offers], dispatcher.mono_ms())


def _check(offer: SnapshotOffer) -> None:
    try:
        if not 0 <= offer.rank < offer.nodes:
            raise ValueError("rank: must be below the number of nodes")
        for candidate in offer.candidates:
            if candidate.packed is not None:
                Snapshot.unpacked(candidate.packed)
    except ValueError as error:
        raise Refused(422, f"the snapshot of job {offer.job}: {error}", field="offers") from None
