"""Tells the queue which kinds and loops the definition in force has, so that it counts their failures in a row."""

from __future__ import annotations

import asyncio
from functools import partial

from coordination.jobs import definition_digests
from coordination.jobs.kinds import Kinds
from coordination.jobs.training_loops import name_of
from coordination.leader.core import LeaderCore
from coordination.queue import commands as c
from coordination.queue.tables.streaks import KIND, LOOP
from coordination.reads.reader import QueueReader
from coordination.reads.streaks import Streak

FAILURES_LOOKED_AT = 200


class WatchedWork:
    """For one term. Used only on the event loop."""

    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._declared: Kinds | None = None
        self._declaring = asyncio.Lock()

    async def declare(self) -> None:
        """Journals the definition's digests if they have changed. Raises Refused and OutcomeUnknown."""
        leader = self._leader
        if leader.kinds is self._declared or not leader.leads:
            return
        async with self._declaring:
            kinds = leader.kinds
            if command := await leader.ask(partial(_watch, kinds, leader.now_ms())):
                await leader.propose(command)
            self._declared = kinds


def _watch(kinds: Kinds, now_ms: int, reader: QueueReader) -> c.Watch | None:
    digests = _digests(kinds)
    if digests == reader.streaks.digests():
        return None
    earlier = {
        (streak.type, streak.name): (streak.failures, streak.failed_ms, streak.job, streak.worker, streak.error)
        for streak in _uncounted_streaks(now_ms, reader)
    }
    return c.Watch(now_ms, tuple(c.Watched(*key, digest, *earlier.get(key, ())) for key, digest in digests.items()))


def _digests(kinds: Kinds) -> dict[tuple[str, str], str]:
    digests = {
        (KIND, name): definition_digests.of_kind(kinds, name)
        for name, kind in kinds.by_name.items()
        if kind.command is not None or kind.populate is not None
    }
    return digests | {(LOOP, name_of(name)): definition_digests.of_loop(loop) for name, loop in kinds.loops.items()}


def _uncounted_streaks(now_ms: int, reader: QueueReader) -> list[Streak]:
    """The streaks of kinds according to the last hour's job records. The count of a kind that is newly watched
    starts from them. Failures in the minute of a completion are left out."""
    first_minute = now_ms // 60_000 - 59
    ends = sorted(reader.ends_since(first_minute))
    last_completion = {kind: minute for minute, kind, what, jobs in ends if what == "completed" and jobs}
    streaks: dict[str, Streak] = {}
    for job in reader.failed_since(first_minute * 60_000, FAILURES_LOOKED_AT):
        if job.finished_ms // 60_000 > last_completion.get(job.kind, 0):
            newest = Streak(
                KIND, job.kind, failed_ms=job.finished_ms, job=job.id, worker=job.worker or "", error=job.error
            )
            streak = streaks.get(job.kind, newest)
            streaks[job.kind] = streak._replace(failures=streak.failures + 1, first_ms=job.finished_ms)
    return list(streaks.values())
