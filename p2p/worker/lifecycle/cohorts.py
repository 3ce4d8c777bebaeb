"""Keeps very short attempts together, so that they share requests, flushes and journal entries.

A *cohort* consists of the recently claimed members of one array, or of the other jobs of one claim. A member that has
completed waits briefly for those that are behind it: before its files are stored, and again before its result is sent.
The leader then fills their places with one claim. A lone job, a longer one and a failure never wait.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from p2p.runner.client import AttemptReport
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import FINISHED, STARTED, Phase

# A member waits at most as long as it has taken since its claim, because the others are as slow on a busy machine.
LEAST_WAIT_SECONDS = 0.05
MOST_WAIT_SECONDS = 0.25
SHORT_MS = 100  # an attempt that runs longer leaves its cohort
MEMBER_SECONDS = 2.0  # after its claim, so that an attempt with slow transfers leaves too
LARGE_CLAIM = 64  # so many jobs form large batches without waiting


class _Stage(IntEnum):
    UNFINISHED = 0
    EXITED = 1
    STORING = 2
    STORED = 3


_WAITING = (_Stage.EXITED, _Stage.STORED)


@dataclass(slots=True)
class _Member:
    job: LocalJob
    cohort: str
    claimed_at: float
    waits_until: float = -math.inf

    def stage(self, now: float, unix_ms: float) -> _Stage | None:
        """None if it is so slow that it leaves its cohort."""
        job = self.job
        if now - self.claimed_at >= MEMBER_SECONDS:
            return None
        if job.phase not in FINISHED:
            runs_long = job.phase in STARTED and unix_ms - (job.started_ms or 0) > SHORT_MS
            return None if runs_long else _Stage.UNFINISHED
        if job.phase is Phase.STORING:
            return _Stage.STORING
        return _Stage.EXITED if job.outcome.outputs is None else _Stage.STORED


class HeldAttempts(NamedTuple):
    """The attempts that wait, and when to check again."""

    keys: set[Key]
    until: float


class Cohorts:
    """Reads no clock. `now` is in monotonic seconds."""

    def __init__(self) -> None:
        self._members: dict[Key, _Member] = {}

    def __contains__(self, key: Key) -> bool:
        return key in self._members

    def add(self, claimed: Sequence[LocalJob], now: float) -> None:
        if len(claimed) >= LARGE_CLAIM:
            return
        for job in claimed:
            cohort = job.spec.array["id"] if job.spec.array else claimed[0].id
            self._members[job.key] = _Member(job, cohort, now)

    def arrive(self, report: AttemptReport, now: float) -> None:
        """Notes that an attempt has exited, or that its files are stored."""
        member = self._members.get(report.key)
        if member is None:
            return
        if _completed_quickly(report):
            member.waits_until = now + min(max(now - member.claimed_at, LEAST_WAIT_SECONDS), MOST_WAIT_SECONDS)
        else:
            self.remove(report.key)

    def remove(self, key: Key) -> None:
        self._members.pop(key, None)

    def held(self, now: float, unix_ms: float) -> HeldAttempts:
        """The members of a cohort that wait at the same point are released together."""
        groups: defaultdict[tuple[str, int], list[_Member]] = defaultdict(list)
        for key, member in list(self._members.items()):
            if (stage := member.stage(now, unix_ms)) is None:
                del self._members[key]
            else:
                groups[member.cohort, stage].append(member)
        keys: set[Key] = set()
        until = now + LEAST_WAIT_SECONDS  # a running member may have left by then
        for (cohort, place), members in groups.items():
            is_ahead = place in _WAITING and any((cohort, earlier) in groups for earlier in range(place))
            if is_ahead and now < (deadline := min(member.waits_until for member in members)):
                keys.update(member.job.key for member in members)
                until = min(until, deadline)
        return HeldAttempts(keys, until)


def _completed_quickly(report: AttemptReport) -> bool:
    if report.started_ms is None or report.ended_ms is None:
        return False
    return report.reason == "exit" and report.exit_code == 0 and report.ended_ms - report.started_ms <= SHORT_MS
