"""Tells the queue which kinds and loops the definition in force has, so that it counts their failures in a row."""

from __future__ import annotations

from functools import partial

from coordination.jobs import definition_digests
from coordination.jobs.kinds import Kinds
from coordination.jobs.training_loops import name_of
from coordination.leader.core import LeaderCore
from coordination.leader.loop_lock import LoopLock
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
        self._were_upgraded = False  # the voters, at that declaration
        self._declaring = LoopLock()

    async def declare(self) -> None:
        """Journals the definition's digests if they have changed. Raises Refused and OutcomeUnknown."""
        leader = self._leader
        are_upgraded = leader.voters().are_upgraded
        if (leader.kinds is self._declared and are_upgraded == self._were_upgraded) or not leader.leads:
            return
        async with self._declaring:
            kinds = leader.kinds
            if command := await leader.ask(partial(_watch, kinds, leader.now_ms(), are_upgraded)):
                await leader.propose(command)
            self._declared, self._were_upgraded = kinds, are_upgraded


def _watch(kinds: Kinds, now_ms: int, are_upgraded: bool, reader: QueueReader) -> c.Watch | None:
    digests = _digests(kinds)
    if digests == reader.streaks.digests() and (reader.streaks.has_one_count() or not are_upgraded):
        return None
    earlier = {
        (streak.type, streak.name): (streak.failures, streak.failed_ms, streak.job, streak.worker, streak.error)
        for streak in _uncounted_streaks(now_ms, reader)
    }
    items = tuple(c.Watched(*key, digest, *earlier.get(key, ())) for key, digest in digests.items())
    return c.Watch(now_ms, items, has_one_count=are_upgraded)


def _digests(kinds: Kinds) -> dict[tuple[str, str], str]:
    digests = {
        (KIND, name): definition_digests.of_kind(kinds, name)
        for name, kind in kinds.by_name.items()
        if kind.command is not None or kind.populate is not None
    }
    return digests | {(LOOP, name_of(name)): definition_digests.of_loop(kinds, name) for name in kinds.loops}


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
