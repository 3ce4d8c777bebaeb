"""Makes the members of a gang take their snapshots in the same rounds. Pure.

A member takes its next snapshot when the previous one is copied. If copies take longer than the time between saves,
members with different sizes or links would each copy other saves, and no snapshot could be recorded. A member that has
copied one therefore waits until no member is copying, and then all continue at the same moment.

Nothing new can be recorded while a member is silent, so the others wait then too, and leave the links to the restore.
"""

from __future__ import annotations

import math
from typing import NamedTuple

POLL_MS, MS_PER_MEMBER = 1_500, 20  # every running member makes an offer within this time
SILENT_POLLS = 4
JITTER_MS = 500  # of the times in offers


class _Member(NamedTuple):
    since: int  # when the files of its newest candidate had settled, which a growing log does not change
    is_copying: bool
    heard_at: float  # infinite once its process has exited


class Turns:
    def __init__(self, nodes: int) -> None:
        self._poll_ms = POLL_MS + nodes * MS_PER_MEMBER
        self._members: dict[int, _Member] = {}
        self._waiting: set[int] = set()  # ranks that have copied a save in this round
        self._next_at = 0  # when the next round begins

    def note(self, rank: int, since: int, now: int, *, is_copying: bool, ended: bool) -> None:
        before = self._members.get(rank)
        self._members[rank] = _Member(since, is_copying and not ended, math.inf if ended else now)
        if before is not None and since > before.since + JITTER_MS:
            self._waiting.add(rank)
        if not any(member.is_copying for member in self._members.values()):
            self._waiting.clear()
            if before is not None and before.is_copying:
                self._next_at = now + self._poll_ms  # by then all members have heard of it

    def wait_ms(self, rank: int, now: int) -> int:
        """For how long this member takes no snapshot, unless the response to its next offer differs."""
        has_silent = self._has_silent(now)
        has_had_turn = rank in self._waiting or (rank in self._members and self._members[rank].is_copying)
        return 2 * self._poll_ms if has_silent or has_had_turn else max(self._next_at - now, 0)

    def has_all_offers(self, now: int) -> bool:
        """Whether no member is silent, and none has a snapshot that it cannot offer yet."""
        return not self._has_silent(now) and not any(member.is_copying for member in self._members.values())

    def have_all_ended(self) -> bool:
        return all(member.heard_at == math.inf for member in self._members.values())

    def _has_silent(self, now: int) -> bool:
        return any(now - member.heard_at > SILENT_POLLS * self._poll_ms for member in self._members.values())
