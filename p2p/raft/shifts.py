"""When a busy follower applies what is committed. Pure: the time is given.

Nobody waits for a follower's answers, but everybody for its acknowledgements, and those come late while it applies. So
followers work in shifts: each applies what has gathered once in `SHIFT_SECONDS`, in one transaction, and at another
moment than the others. A follower that has applied nothing for that long applies at once.
"""

from __future__ import annotations

from collections.abc import Iterable

from p2p.ids import VoterId

SHIFT_SECONDS = 0.06  # a follower is so much further behind at most; it hears of a commit up to a heartbeat late anyway


def seconds_to_shift(me: VoterId, leader: VoterId | None, voters: Iterable[VoterId], unix_seconds: float) -> float:
    """How long it is until the next shift of this follower. Where clocks disagree, shifts may coincide: no harm."""
    followers = sorted({me, *voters} - {leader})
    begins = followers.index(me) / len(followers) * SHIFT_SECONDS
    return SHIFT_SECONDS - (unix_seconds - begins) % SHIFT_SECONDS
