"""Decides which snapshots of a job are kept, and in which order they are restored. Pure.

A *ranking* lists the kept snapshots, and the next attempt gets its first. A new snapshot ranks first, unless it is
doubtful: then the previous first may stay there. An overdue snapshot always ranks first, so wrong doubts lose no more
than the work of one deadline. An undoubted snapshot of an earlier save is kept too, in case the first cannot be loaded.

A *flawed* snapshot lacks a file, or has one that is not proven to be a real state. It never displaces a complete one,
and outranks one that has state only if its other files have new work. If it is unproven, it must also be much newer.

Voters apply these rules, so a change needs a new field of `KeepSnapshots`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

MAX_KEPT = 3  # besides the complete ones that flawed ones would displace
WORTH_A_RISK_MS = 600_000  # less work is repeated, because an unproven file can give a wrong result
# Why a snapshot is set aside in favour of another one. It stays until the job has saved new work.
DOUBTED = "doubted"
FAILED_TO_RESUME = "failed"


class Ranked(NamedTuple):
    """What the rules need to know about a snapshot. See `snapshots.Snapshot` for the flags."""

    n: int  # identifies it
    attempt: int
    save: tuple[int, int] = (0, 0)  # identifies its saved work: the attempt that saved it, and when
    has_state: bool = True
    has_doubt: bool = False
    is_overdue: bool = False
    is_mixed: bool = False
    inherits_doubt: bool = False  # its save was restored from a doubtful snapshot
    set_aside: str = ""
    is_flawed: bool = False
    is_unproven: bool = False
    inherits_flaw: bool = False  # it only repeats the flawed snapshot from which its attempt has started
    has_new_state: bool = False
    at_ms: int = 0

    @property
    def is_doubtful(self) -> bool:
        return self.has_doubt or self.inherits_doubt

    @property
    def is_sound(self) -> bool:
        return self.has_state and not self.is_doubtful


def first_of(ranking: Sequence[Ranked]) -> Ranked | None:
    """The snapshot that the next attempt gets, or None if it starts from the upload."""
    if not ranking:
        return None
    first = ranking[0]
    is_unusable = first.set_aside == FAILED_TO_RESUME or (first.set_aside == DOUBTED and not first.has_state)
    return None if is_unusable else first


def with_new(ranking: Sequence[Ranked], new: Ranked) -> list[Ranked]:
    """The ranking after a snapshot has arrived."""
    first, adds_work = first_of(ranking), any(new.save)
    if first is not None and not adds_work:
        new = _continuing(first, new)
    result = _with_placed(ranking, new, adds_work=adds_work)
    if not any(kept.is_flawed for kept in (*ranking, new)):
        return result
    complete = [kept for kept in ranking if not kept.is_flawed]
    if not new.is_flawed:
        complete = _with_placed(complete, new, adds_work=adds_work)
    placed = {kept.n for kept in result}
    return [*result, *(kept._replace(set_aside="") for kept in complete if kept.n not in placed)]


def _with_placed(ranking: Sequence[Ranked], new: Ranked, *, adds_work: bool) -> list[Ranked]:
    """The first snapshot, those that are set aside, and the reserves."""
    first = first_of(ranking)
    aside = [kept for kept in ranking if kept.set_aside and kept is not first and kept.attempt < new.attempt]
    older = [kept for kept in ranking if not kept.set_aside or kept is first]
    if not is_passed_over(new, first):
        return _with_reserves(new, [] if adds_work else aside, older)
    if adds_work or not any(kept.set_aside == DOUBTED for kept in aside):
        aside = [*(kept for kept in aside if kept.set_aside != DOUBTED), new._replace(set_aside=DOUBTED)]
    return aside if first is None else _with_reserves(first, aside, older[1:])


def _continuing(first: Ranked, new: Ranked) -> Ranked:
    """A snapshot without new work still contains the save from which its attempt has started."""
    inherits_doubt = first.inherits_doubt if first.attempt == new.attempt else first.is_doubtful
    new = new._replace(save=first.save, has_state=new.has_state or first.has_state, inherits_doubt=inherits_doubt)
    started_flawed = first.inherits_flaw if first.attempt == new.attempt else first.is_flawed
    if started_flawed and not new.has_new_state:
        return new._replace(is_flawed=True, is_unproven=new.is_unproven or first.is_unproven, inherits_flaw=True)
    return new


def is_passed_over(new: Ranked, first: Ranked | None) -> bool:
    if new.is_flawed and first is not None and first.has_state and not first.is_flawed and not _advances(new, first):
        return True
    if not new.has_doubt or new.is_overdue:
        return False
    if not new.has_state:
        return True
    return first is not None and (first.is_sound if new.is_mixed else first.has_state)


def _advances(flawed: Ranked, complete: Ranked) -> bool:
    """Work may go unrecognized, and a file may stay unreadable for the whole job. Beside files that are only
    unreadable, any new state therefore counts. Beside unproven ones, time alone counts if no work was recognized."""
    if not flawed.is_unproven:
        return flawed.save > complete.save or flawed.has_new_state
    may_have_work = flawed.save > complete.save or not any(complete.save)
    return may_have_work and flawed.at_ms >= complete.at_ms + WORTH_A_RISK_MS


def _with_reserves(first: Ranked, aside: Sequence[Ranked], older: Sequence[Ranked]) -> list[Ranked]:
    """Adds those of the `older` snapshots that may still be needed."""
    if first.is_sound and any(_is_alternative(kept, first) for kept in aside):
        return [first, *aside]
    sound = [kept for kept in older if kept.is_sound]
    reserves = sound[:1] if first.is_doubtful else []
    reserves += [kept for kept in sound if kept.save != first.save][:1]
    if older and not reserves:
        reserves = [max(older, key=lambda kept: _is_alternative(kept, first))]
    ranking = [first, *aside, *dict.fromkeys(reserves)]
    return ranking if len(ranking) <= MAX_KEPT else [*ranking[: MAX_KEPT - 1], ranking[-1]]


def _is_alternative(other: Ranked, first: Ranked) -> bool:
    """Whether a program that cannot resume from `first` might resume from `other`."""
    differs = other.save != first.save or (first.is_doubtful and other.is_sound)
    differs = differs or (first.is_flawed and not other.is_flawed)
    return differs and other.has_state and (first.is_mixed or not other.is_mixed)


def is_falling_back(ranking: Sequence[Ranked]) -> bool:
    """Whether the job has fallen back, and has saved nothing since."""
    return any(kept.set_aside == FAILED_TO_RESUME for kept in ranking)


def switched(ranking: Sequence[Ranked]) -> list[Ranked] | None:
    """The ranking after an attempt has failed before it saved, or None if there is nothing else to try.

    If that attempt was itself the fallback, the snapshot was probably not the cause, and it ranks first again."""
    for failed in ranking:
        if failed.set_aside == FAILED_TO_RESUME:
            return [failed._replace(set_aside=""), *(kept for kept in ranking if kept is not failed)]
    if (first := first_of(ranking)) is None:
        return None
    failed = first._replace(set_aside=FAILED_TO_RESUME)
    for other in sorted(ranking[1:], key=lambda kept: _shared_faults(kept, first)):
        if _is_alternative(other, first):
            return [other._replace(set_aside=""), failed, *(kept for kept in ranking[1:] if kept is not other)]
    spared = ranking[1:] if any(kept.is_flawed for kept in ranking) else ()
    return [failed, *spared] if first.is_doubtful and first.has_state else None


def _shared_faults(other: Ranked, failed: Ranked) -> tuple[bool, bool, bool]:
    """Orders the fallbacks. If no flawed file is unproven, the previous save comes before a complete snapshot that may
    be days old."""
    shares_flaw = other.is_flawed and (failed.is_unproven or other.is_unproven)
    return shares_flaw, failed.is_doubtful and other.is_doubtful, other.save == failed.save
