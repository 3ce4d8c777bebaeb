"""Finds the moments of each attempt in a job's history and notes. Pure, in unix milliseconds of the leader's clock.

The history is the frame: a noted time is moved into its attempt, so no clock can make a duration negative.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from coordination import causes
from coordination.jobs.experiments.timeline import Part
from coordination.jobs.states import FINISHED, IN_PROGRESS
from coordination.queue.tables.attempt_notes import Facts
from coordination.reads.tries import Transition

LAST_WORDS_SHARE = 0.1  # output that lasts less than this share of the silence before it is a result or a traceback


@dataclass(kw_only=True)
class AttemptPeriod:
    """`until` is when the queue ended it, or now. `after` is the time from then until the next claim."""

    number: int
    node: str
    claimed: int
    until: int
    is_first: bool  # of its job, or since the job last completed
    facts: Facts
    snapshot: int | None  # when its last one was taken
    running: int | None = None  # when the queue learned of its start
    end: Transition | None = None
    after: Counter[Part] = field(default_factory=Counter)

    @property
    def cause(self) -> str:
        reason = self.end.reason if self.end and self.end.reason else ""
        return reason.removeprefix(causes.RETRY).removeprefix(causes.RELEASED)

    @property
    def has_completed(self) -> bool:
        return self.end is not None and self.end.state == "completed"

    @property
    def was_given_up(self) -> bool:
        return self.cause.startswith("lease_lapsed") or "stopped renewing its lease" in self.cause

    @property
    def has_started(self) -> bool:
        return self.running is not None or "started" in self.facts

    @property
    def stopped(self) -> int:
        """The fault. A completed attempt lasts until its outputs are stored."""
        if self.end is None or self.has_completed:
            return self.until
        at = self.facts.get("ended", self.until)
        if self.was_given_up and "silent" in self.facts:
            at = min(at, max(self.facts["silent"], self.snapshot or 0))
        elif self.facts.get("is_rough"):
            at = max(at, self.snapshot or 0)
        return within(at, self.claimed, self.until)

    @property
    def is_stop_known(self) -> bool:
        if self.was_given_up:
            return "silent" in self.facts and not self.facts.get("is_rough")
        if self.cause.startswith(("machine_restarted", "runner_lost")):
            return "ended" in self.facts and not self.facts.get("is_rough")
        return not self.cause.startswith(causes.MEMBER_LOST)

    @property
    def started(self) -> int:
        """When its process started, or `stopped` if it never did."""
        return within(self.facts.get("started", self.running or self.stopped), self.claimed, self.stopped)

    @property
    def last_progress(self) -> int:
        at = self.stopped
        if hang := causes.hang_in(self.cause):
            at -= hang.silent_seconds * 1000
        elif self.cause.startswith("no_sign_of_life"):
            at = self.facts.get("inactive", at)
        return within(at, self.started, self.stopped)

    @property
    def first_work(self) -> int | None:
        """None if its output does not show that."""
        at, last = self.facts.get("working"), self.last_progress
        if at is None or (self.end and last - at < LAST_WORDS_SHARE * (at - self.started)):
            return None
        return within(at, self.started, last)

    @property
    def working(self) -> int:
        return self.first_work or self.started


def within(at: float, first: int, last: int) -> int:
    return int(min(max(at, first), last))


def attempts_in(
    steps: Sequence[Transition], now: int, notes: Mapping[int, Facts], snapshots: Mapping[int, int]
) -> list[AttemptPeriod]:
    """`steps` are consecutive, and their times do not decrease. An attempt that was given up and then resumed has run
    all the time."""
    found: list[AttemptPeriod] = []
    idle: Part = "queued"
    for step, until in zip(steps, [*(step.at_ms for step in steps[1:]), now], strict=True):
        last = found[-1] if found else None
        if step.state in IN_PROGRESS:
            if last is None or last.number != step.attempt:
                last = AttemptPeriod(
                    number=step.attempt,
                    node=step.worker or "",
                    claimed=step.at_ms,
                    until=until,
                    is_first=last.has_completed if last else step.attempt == 1,
                    facts=notes.get(step.attempt, {}),
                    snapshot=snapshots.get(step.attempt),
                )
                found.append(last)
            last.until, last.end, last.after, idle = until, None, Counter(), "waiting"
            if step.state == "running" and last.running is None:
                last.running = step.at_ms
        elif last is not None:
            last.end = last.end or step
            idle = "queued" if step.state in FINISHED else idle  # a manual retry is queued like a new job
            last.after["stopped" if step.state in FINISHED else idle] += until - step.at_ms
    return found
