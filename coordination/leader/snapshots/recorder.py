"""Writes the snapshots that workers offer to the journal, and drops old ones for nodes that need their space.

`offers` decides which are written, and `p2p.filestore.freeing.snapshot_space` which are dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from coordination.errors import Refused
from coordination.leader.core import LeaderCore
from coordination.leader.files.reports import all_missing
from coordination.leader.snapshots.offers import FUTILE, PREFERENCES, OfferedSnapshots, SnapshotOffers
from coordination.queue import commands as c
from coordination.queue.tables.snapshots import Snapshot
from coordination.reads.files.spare_snapshots import Spare

MAX_SUPERSEDED = 50_000  # trees that the leader remembers; a node deletes any others once they are an hour old
MAX_LISTED = 1_000  # superseded trees, and spare snapshots, in one response


class SnapshotReceipt(NamedTuple):
    """`serials`: for each offer, its newest recorded candidate. `clock_ms` is the leader's clock, by which the members
    of a gang take their snapshots at the same time. `waits_ms`: for each offer, how long no snapshot is to be taken
    (`turns`), or `FUTILE`."""

    serials: Sequence[int]
    clock_ms: int
    waits_ms: Sequence[int] = ()
    ranks: bool = True  # without it, a worker of 0.6.0 does not offer a doubtful last snapshot


class OldSnapshots(NamedTuple):
    """What a node has of old snapshots. `superseded` are the trees of replaced ones, which something else may still
    need. `spare` has the least valuable first."""

    superseded: Sequence[str]
    spare: Sequence[Spare]


class SnapshotRecorder:
    """Part of the dispatcher. Workers repeat their offers, so a new leader needs nothing from the previous one."""

    def __init__(self, leader: LeaderCore, on_recorded: Callable[[str, list[Snapshot]], None]) -> None:
        self._leader, self._offers, self._on_recorded = leader, SnapshotOffers(), on_recorded
        self._superseded: dict[str, None] = {}  # the oldest first

    async def offer(self, offers: Sequence[OfferedSnapshots]) -> SnapshotReceipt:
        """Raises Refused (422) for a snapshot that no voter could apply."""
        leader = self._leader
        leader.check_leads()
        for offer in offers:
            _check(offer)
        now, now_ms = leader.mono_ms(), leader.now_ms()
        recorded = await self._record(offers, now, now_ms)
        # A member that has exited makes no further offer, and its gang may have later moments of the other kinds.
        for _ in PREFERENCES[1:]:
            recorded = await self._record([offer for offer in recorded if offer.ended and offer.nodes > 1], now, now_ms)
        waits = [FUTILE if await self._is_futile(offer) else self._offers.wait_ms(offer, now) for offer in offers]
        serials = [self._offers.recorded_serial(offer) for offer in offers]
        return SnapshotReceipt(serials, leader.mono_ms(), waits)

    async def _record(self, offers: Sequence[OfferedSnapshots], now: int, now_ms: int) -> list[OfferedSnapshots]:
        """Returns the offers that have led to a new snapshot."""
        leader = self._leader
        at_other_sites = await self._at_other_sites(offers)
        chosen = [(offer, members) for offer in offers if (members := self._offers.choose(offer, now))]
        items = tuple(
            c.JobSnapshot(
                offer.job,
                offer.attempt,
                now_ms - now + max(member.taken for member in members),
                tuple(member.packed for member in members),
            )
            for offer, members in chosen
            if any(member.packed for member in members)
        )
        if items:
            command = c.KeepSnapshots(
                now_ms, items, by_attempt=True, ranks=True, knows_flaws=True, also_keeps=at_other_sites
            )
            self._note_superseded(await leader.propose(command))
        for offer, members in chosen:
            self._offers.note_recorded(offer, members, now)
            self._on_recorded(offer.job, [Snapshot.unpacked(member.packed) for member in members if member.packed])
        return [offer for offer, _ in chosen]

    async def _at_other_sites(self, offers: Sequence[OfferedSnapshots]) -> tuple[str, ...]:
        """The snapshots that must outlast newer ones (`site_copies`). Until a new leader knows where the trees are, it
        keeps those that its predecessor has kept."""
        jobs, known = sorted({offer.job for offer in offers}), self._leader.files.site_copies
        if known is not None:
            return tuple(roots[0] for job in jobs for roots in known.get(job, ()) if roots)
        return await self._leader.ask(
            lambda reader: tuple(root for job in jobs for root in reader.files.oldest_reserves(job))
        )

    async def _is_futile(self, offer: OfferedSnapshots) -> bool:
        """Whether a gang was given up, and has lost a member whose snapshots are all recorded. The next attempt waits
        for the other members, which should then not spend time on copies."""
        leader = self._leader
        if offer.nodes == 1 or not offer.ended or offer.job in leader.leases.by_job:
            return False
        hosts = await leader.ask(lambda reader: reader.files.hosts(offer.job, offer.attempt))
        since = leader.mono_ms() - leader.leases.lease_ms // 2  # the last contact may be later than the last renewal
        lost = (rank for rank, host in hosts.items() if leader.last_heard_at(host) < since)
        return any(not self._offers.has_unrecorded(offer, rank) for rank in lost)

    async def old_on(self, node: str) -> OldSnapshots:
        """A job with missing files keeps its fallback, which may be the only snapshot that it has left."""
        leader = self._leader
        spare = await leader.ask(lambda reader: reader.files.spare_snapshots())
        lacking = {loss.owner.id for loss in await all_missing(leader)}
        spare = [old for old in spare if old.snapshot.attempt or old.snapshot.id not in lacking]
        return OldSnapshots(
            [root for root in self._superseded if node in leader.files.ever_had(root)][-MAX_LISTED:],
            [old for old in spare if any(node in leader.files.ever_had(root) for root in old.roots)][:MAX_LISTED],
        )

    async def drop_spare(self, node: str, items: Sequence[c.SpareSnapshot]) -> None:
        leader = self._leader
        command = c.DropSnapshots(leader.now_ms(), tuple(items), f"space was needed on {node}")
        self._note_superseded(await leader.propose(command))

    def _note_superseded(self, roots: Iterable[str]) -> None:
        self._superseded.update(dict.fromkeys(roots))
        if len(self._superseded) > MAX_SUPERSEDED:
            held = [root for root in self._superseded if self._leader.files.ever_had(root)]
            self._superseded = dict.fromkeys(held[-MAX_SUPERSEDED // 2 :])


def _check(offer: OfferedSnapshots) -> None:
    try:
        if not 0 <= offer.rank < offer.nodes:
            raise ValueError("rank: must be below the number of nodes")
        for candidate in offer.candidates:
            if candidate.packed is not None:
                Snapshot.unpacked(candidate.packed)
    except ValueError as error:
        raise Refused(422, f"the snapshot of job {offer.job}: {error}", field="offers") from None
