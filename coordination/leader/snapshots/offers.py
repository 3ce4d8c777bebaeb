"""Decides which of the snapshots that workers offer are recorded. Pure, and in the leader's memory only.

The newest snapshot of a job on one node is recorded immediately. Gang members take theirs independently, so each
offers its last few, with the period in which the snapshot was the settled state of its files. A set of snapshots is
recorded if these periods have a moment in common: at that moment no member was saving. Times are the leader's
monotonic milliseconds; workers send ages, so their clocks need not agree.

Members that save at different times may never have such a moment. Their newest snapshots are then recorded as a
doubtful *mixture*.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.leader.snapshots.turns import Turns
from coordination.leader.term.leases import AttemptId
from coordination.queue.tables.snapshots import Snapshot

GANG_INTERVAL_MS = 4_000  # between two snapshots of a running gang, whose members' logs grow at different times
MIX_AFTER_MS = 60_000  # without a common moment, and between two mixtures
MIX_OVERDUE_MS = 600_000  # from then on, a mixture outranks the last common moment
MIX_DOUBT = "the ranks were never all between two saves"
FORGET_MS = 3_600_000
FUTILE = -1  # in place of a waiting time: no further snapshot of this attempt can be recorded


class CandidateSnapshot(NamedTuple):
    """A snapshot that has its copies. `packed` is a `Snapshot`, or None for a member without files. The ages say when
    it was taken, and from when until when it was the settled state; `until_age_ms` is None if that state is final."""

    serial: int
    packed: bytes | None
    taken_age_ms: int
    since_age_ms: int
    until_age_ms: int | None


class OfferedSnapshots(NamedTuple):
    """The candidates of one process of an attempt, the oldest first. `nodes` is the size of the gang, or 1."""

    job: str
    attempt: int
    rank: int
    nodes: int
    ended: bool
    candidates: tuple[CandidateSnapshot, ...]
    is_copying: bool = False  # a newer snapshot is on its way to another node


class Timed(NamedTuple):
    """A `CandidateSnapshot` on the leader's clock."""

    serial: int
    packed: bytes | None
    taken: int
    since: int
    until: float
    is_doubtful: bool = False
    is_mixed: bool = False
    is_flawed: bool = False


# The kinds of common moments. A later moment does not keep one of a better kind from being recorded first.
PREFERENCES: tuple[Callable[[Timed], bool], ...] = (
    lambda candidate: not (candidate.is_doubtful or candidate.is_flawed),
    lambda candidate: not candidate.is_flawed,
    lambda candidate: not candidate.is_doubtful,
    lambda candidate: True,
)


@dataclass(slots=True)
class _Gang:
    turns: Turns
    members: dict[int, list[Timed]] = field(default_factory=dict)
    recorded: Sequence[Timed] = ()
    recorded_at: float = -math.inf
    heard_at: int = 0
    outdated_at: float = math.inf  # since when a member has had a candidate that is newer than any common moment


class SnapshotOffers:
    """Call `choose` with each offer, and `note_recorded` once its result is in the journal."""

    def __init__(self) -> None:
        self._gangs: dict[AttemptId, _Gang] = {}

    def choose(self, offer: OfferedSnapshots, now: int) -> Sequence[Timed]:
        """The snapshots to record now, by rank; empty if there is nothing new. A gang's moments come in the order of
        `PREFERENCES`, one with each call."""
        timed = [_timed(candidate, now) for candidate in offer.candidates]
        if offer.nodes == 1:
            return timed[-1:]
        key = AttemptId(offer.job, offer.attempt)
        if key not in self._gangs:
            self._gangs = {other: gang for other, gang in self._gangs.items() if now - gang.heard_at < FORGET_MS}
            self._gangs[key] = _Gang(Turns(offer.nodes))
        gang = self._gangs[key]
        gang.members[offer.rank], gang.heard_at = timed, now
        gang.turns.note(
            offer.rank, timed[-1].since if timed else 0, now, is_copying=offer.is_copying, ended=offer.ended
        )
        if len(gang.members) < offer.nodes or (not offer.ended and now - gang.recorded_at < GANG_INTERVAL_MS):
            return ()
        members = [_since_recorded(gang, rank) for rank in range(offer.nodes)]
        kinds = ([list(filter(is_preferred, member)) for member in members] for is_preferred in PREFERENCES)
        for chosen in filter(None, map(common_moment, kinds)):
            if _differ(chosen, gang.recorded):
                return chosen
            gang.recorded = chosen  # the same files may have new serial numbers
        return _mixture(gang, members, now) if all(members) else ()

    def note_recorded(self, offer: OfferedSnapshots, chosen: Sequence[Timed], now: int) -> None:
        if (gang := self._gangs.get(AttemptId(offer.job, offer.attempt))) is not None:
            gang.recorded, gang.recorded_at = chosen, now
            if not any(member.is_mixed for member in chosen):
                gang.outdated_at = math.inf

    def wait_ms(self, offer: OfferedSnapshots, now: int) -> int:
        """See `Turns.wait_ms`."""
        gang = self._gangs.get(AttemptId(offer.job, offer.attempt))
        return 0 if gang is None else gang.turns.wait_ms(offer.rank, now)

    def has_unrecorded(self, offer: OfferedSnapshots, rank: int) -> bool:
        """Whether this other member of the gang has offered something newer than its recorded snapshot."""
        gang = self._gangs.get(AttemptId(offer.job, offer.attempt))
        if gang is None or not gang.members.get(rank):
            return False
        return not gang.recorded or gang.members[rank][-1].serial > gang.recorded[rank].serial

    def recorded_serial(self, offer: OfferedSnapshots) -> int:
        """The serial number of this member's newest recorded candidate, or 0."""
        if offer.nodes == 1:
            return offer.candidates[-1].serial if offer.candidates else 0
        gang = self._gangs.get(AttemptId(offer.job, offer.attempt))
        return gang.recorded[offer.rank].serial if gang is not None and gang.recorded else 0


def _timed(candidate: CandidateSnapshot, now: int) -> Timed:
    serial, packed, taken, since, until = candidate
    timed = Timed(serial, packed, now - taken, now - since, math.inf if until is None else now - until)
    if packed is None:
        return timed
    snapshot = Snapshot.unpacked(packed)
    return timed._replace(is_doubtful=snapshot.may_be_in_save, is_flawed=bool(snapshot.flaw))


def _differ(chosen: Sequence[Timed], recorded: Sequence[Timed]) -> bool:
    return [member.packed for member in chosen] != [member.packed for member in recorded]


def _since_recorded(gang: _Gang, rank: int) -> list[Timed]:
    """A member offers older candidates until it learns what was recorded. Its numbers start again with its node."""
    serial = gang.recorded[rank].serial if gang.recorded else 0
    return [candidate for candidate in gang.members[rank] if candidate.serial >= serial] or gang.members[rank]


def _mixture(gang: _Gang, members: Sequence[Sequence[Timed]], now: int) -> Sequence[Timed]:
    """The newest candidate of each member, if the gang has waited long enough for a common moment, or has exited
    without one."""
    newest = [member[-1] for member in members]
    gang.outdated_at = min(gang.outdated_at, now) if _differ(newest, gang.recorded) else math.inf
    has_waited = now - max(gang.outdated_at, gang.recorded_at) >= MIX_AFTER_MS
    is_only_state = gang.turns.have_all_ended() and not any(map(_has_state, gang.recorded))
    if not (has_waited or is_only_state) or not gang.turns.has_all_offers(now):
        return ()
    mixed = [_as_mixed(member, is_overdue=now - gang.outdated_at >= MIX_OVERDUE_MS) for member in newest]
    return mixed if _differ(mixed, gang.recorded) else ()


def _has_state(member: Timed) -> bool:
    return member.packed is not None and Snapshot.unpacked(member.packed).has_state


def _as_mixed(member: Timed, *, is_overdue: bool) -> Timed:
    if member.packed is None:
        return member
    snapshot = Snapshot.unpacked(member.packed)._replace(doubt=MIX_DOUBT, is_overdue=is_overdue, is_mixed=True)
    return member._replace(packed=snapshot.packed(), is_doubtful=True, is_mixed=True)


def common_moment(members: Sequence[Sequence[Timed]]) -> list[Timed]:
    """One candidate of each member, for the latest moment that all their periods contain; empty if there is none."""
    moment = math.inf
    while True:
        chosen = [
            next((candidate for candidate in reversed(member) if candidate.since <= moment), None) for member in members
        ]
        found = [candidate for candidate in chosen if candidate is not None]
        if len(found) < len(members):
            return []
        until = min(candidate.until for candidate in found)
        if until >= moment:
            return found
        moment = until
