"""Deletes the records of finished jobs by age and by count, and records pins and fetches.

Pinned jobs always stay. Jobs with results are exempt from a limit unless it is set explicitly. Unfetched results are
exempt from the count even then, because a burst of other jobs would delete them before their user could look.

Many jobs may stay, so each limit has a cursor behind the jobs that it has spared, and those are examined again only
once an hour, or less often if they are many.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice

from config.settings import QueueSettings
from coordination.leader.core import LeaderCore
from coordination.leader.proposals import entry_slices
from coordination.queue import commands as c
from coordination.queue.keys import AGE_MS
from coordination.queue.tables.kept_jobs import FETCHED, FinishedJob
from coordination.reads.reader import QueueReader

HOUR_MS = 3_600_000
DEFAULT_AGE_MS, DEFAULT_COUNT = 14 * 24 * HOUR_MS, 200_000
PAGE = 2_000
MOST_SPARED = 5 * PAGE  # in one pass, which delays the rest of the queue's maintenance
LONGEST_CYCLE_HOURS = 24
STATES = ("completed", "failed", "cancelled")
NEVER = 1 << 62
MOST_PARTS = 100_000  # jobs of which only one part was fetched


@dataclass(slots=True)
class _Cursor:
    started_ms: int = 0
    after: tuple[int, int] = (-1, 0)
    spared: int = 0  # jobs before `after` that still exist

    def must_restart(self, now_ms: int) -> bool:
        """A fixed interval would restart the cursor before it has reached the end of a long history."""
        hours = min(1 + self.spared // MOST_SPARED, LONGEST_CYCLE_HOURS)
        return self.spared < PAGE or now_ms - self.started_ms >= hours * HOUR_MS


class Retention:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._by_age, self._by_count = _Cursor(), _Cursor()
        self._pruned_ms = 0
        self._parts: dict[str, tuple[str, int]] = {}  # job -> the part of its results that was fetched, and when
        self.policy = QueueSettings()  # as last applied

    async def mark(self, ids: Sequence[str], mark: str) -> list[str]:
        """Returns the ids that exist."""
        found: list[str] = []
        for some in entry_slices(tuple(ids), PAGE):
            found += await self._leader.propose(c.MarkJobs(self._leader.now_ms(), some, mark))
        return found

    async def record_part(self, ids: Sequence[str], part: str) -> list[str]:
        """Notes that the outputs or the checkpoints of finished jobs were fetched, and returns the ids that exist.

        A job is marked once both parts were fetched. The first is only kept in memory, so the job remains unfetched if
        the leader changes in between."""
        jobs = await self._leader.ask(lambda reader: reader.retention.finished(ids))
        complete, now = [], self._leader.now_ms()
        for job in jobs:
            earlier, at_ms = self._parts.pop(job.id, (part, now))
            if earlier != part and at_ms >= job.finished_ms:
                complete.append(job.id)
            else:
                self._parts[job.id] = part, now
        for id in list(islice(self._parts, max(len(self._parts) - MOST_PARTS, 0))):
            del self._parts[id]
        await self.mark(complete, FETCHED)
        return [job.id for job in jobs]

    async def prune(self, policy: QueueSettings) -> int:
        """Applies both limits, and returns how many jobs were deleted."""
        now = self._leader.now_ms()
        hours, count = policy.keep_finished_hours, policy.keep_finished
        self.policy = policy
        before = now - (DEFAULT_AGE_MS if hours is None else int(hours * HOUR_MS))

        def has_files(job: FinishedJob) -> bool:
            """The record also stays for a while to explain why the files are gone."""
            return job.has_results or (job.deleted_ms is not None and job.deleted_ms > now - DEFAULT_AGE_MS)

        # After a pause another node may have led, so the cursors are out of date.
        is_stale, self._pruned_ms = not 0 <= now - self._pruned_ms < HOUR_MS, now
        self._by_age, self._by_count = (
            _Cursor(now) if is_stale or cursor.must_restart(now) else cursor
            for cursor in (self._by_age, self._by_count)
        )
        deleted = await self._sweep(self._by_age, before, NEVER, has_files if hours is None else lambda _: False)
        total = await self._leader.ask(lambda reader: reader.retention.finished_count())
        excess = total - self._by_count.spared - (DEFAULT_COUNT if count is None else count)
        deleted += await self._sweep(self._by_count, NEVER, excess, has_files if count is None else _has_unfetched)
        await self._delete(c.Prune(now, (), before, -1, PAGE, now - AGE_MS))  # empty arrays, old keys and sums
        return deleted

    async def _sweep(self, cursor: _Cursor, before_ms: int, most: int, stays: Callable[[FinishedJob], bool]) -> int:
        """Examines at most `most` of the oldest jobs behind the cursor, and returns how many were deleted."""
        deleted, enough = 0, cursor.spared + MOST_SPARED
        while most > 0 and cursor.spared < enough:
            jobs = await self._leader.ask(partial(_oldest, cursor.after, before_ms, min(most, PAGE)))
            if not jobs:
                break
            only = tuple(job.seq for job in jobs if not job.is_pinned and not stays(job))
            now, last = self._leader.now_ms(), jobs[-1]
            command = c.Prune(now, STATES, 0, -1, PAGE, now - AGE_MS, only, last.finished_ms)
            gone = await self._delete(command) if only else 0
            cursor.after, cursor.spared = (last.finished_ms, last.seq), cursor.spared + len(jobs) - gone
            deleted, most = deleted + gone, most - len(jobs)
        return deleted

    async def _delete(self, command: c.Prune) -> int:
        async with self._leader.forgetting:
            return int(await self._leader.propose(command))


def _has_unfetched(job: FinishedJob) -> bool:
    return job.has_unfetched


def _oldest(after: tuple[int, int], before_ms: int, limit: int, reader: QueueReader) -> list[FinishedJob]:
    return reader.retention.oldest(after, before_ms, limit)
