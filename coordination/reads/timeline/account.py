"""Divides the elapsed time of a job into its parts, and puts the result into words. Pure."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate, pairwise
from typing import NamedTuple, get_args

from coordination import causes
from coordination.jobs.experiments.timeline import Part, Timeline, TimelineAttempt
from coordination.jobs.states import FINISHED
from coordination.queue.tables.attempt_notes import Facts
from coordination.reads.timeline import slow_nodes
from coordination.reads.timeline.attempts import AttemptPeriod, attempts_in, within
from coordination.reads.timeline.kept_work import ALL, Kept, kept_work
from coordination.reads.tries import Transition
from coordination.wording import few, span

PARTS: tuple[Part, ...] = get_args(Part)
LOST: dict[Part, str] = {"waiting": "waiting", "startup": "start-up", "hung": "hung", "repeated": "repeated work"}
MOST_LISTED = 50
LEAST_MS = 5_000  # an attempt that ran for less gets no note about its start-up
ROUGH_STOP = "the time of the fault is only an estimate"
NO_FIRST_WORK = "the output does not show when the program began to work, so its own start-up counts as work"


class RecordedJob(NamedTuple):
    """What the queue has of a job. `steps` are the newest consecutive ones, and `snapshots` has the time of each
    attempt's last snapshot. `saved_after_ms` has that snapshot's field, if it is still known."""

    steps: Sequence[Transition]
    notes: Mapping[int, Facts]
    snapshots: Mapping[int, int]
    is_service: bool
    has_host_folder: bool
    saved_after_ms: Mapping[int, int]


class Account:
    """`totals` are milliseconds. There must be an attempt."""

    def __init__(self, job: RecordedJob, now: int) -> None:
        times = list(accumulate((step.at_ms for step in job.steps), max))
        steps = [step._replace(at_ms=at) for step, at in zip(job.steps, times, strict=True)]
        is_finished = steps[-1].state in FINISHED
        self._is_clock_wrong = steps != list(job.steps)
        self._until = times[-1] if is_finished else max(now, times[-1])
        self._attempts = attempts_in(steps, self._until, job.notes, job.snapshots)
        first = self._attempts[0]
        self._since = times[0] if first.number == 1 else first.claimed
        kept, self._resume_notes = (
            ([ALL] * len(self._attempts), {})  # a service has no work to repeat
            if job.is_service
            else kept_work(
                self._attempts, job.saved_after_ms, is_finished=is_finished, has_host_folder=job.has_host_folder
            )
        )
        self._parts = list(map(_parts, self._attempts, kept))
        self.totals = sum(self._parts, Counter[Part]({"queued": first.claimed - self._since}))

    def timeline(self) -> Timeline:
        totals, lost = self.totals, sum(self.totals[part] for part in LOST)
        whole = totals["productive"] + totals["unknown"] + lost
        return {
            "since": self._since / 1000,
            "until": self._until / 1000,
            "seconds": {part: totals[part] / 1000 for part in PARTS},
            "lost_seconds": lost / 1000,
            "goodput": round(totals["productive"] / whole, 4) if whole else None,
            "says": _in_words(totals, lost, whole),
            "notes": [*self._notes(), *slow_nodes.within_job(self._attempts)],
            "attempts": list(map(_shown, self._attempts[-MOST_LISTED:], self._parts[-MOST_LISTED:])),
        }

    def _notes(self) -> Iterator[str]:
        if (first := self._attempts[0].number) > 1:
            yield f"the figures start with attempt {first}, because earlier ones are no longer recorded"
        if self._is_clock_wrong:
            yield "the leader's clock was set back, so some times are too short"
        numbers = defaultdict(list)
        if any(self.totals[part] for part in ("productive", "unknown", "repeated")):
            for number, note in sorted(self._resume_notes.items()):
                numbers[note].append(number)
        for attempt in self._attempts:
            if not attempt.is_stop_known:
                numbers[ROUGH_STOP].append(attempt.number)
            if (
                not attempt.is_first
                and attempt.first_work is None
                and attempt.last_progress - attempt.started >= LEAST_MS
            ):
                numbers[NO_FIRST_WORK].append(attempt.number)
        for note, some in numbers.items():
            yield f"attempt{'s' * (len(some) > 1)} {few(some)}: {note}"


def _parts(attempt: AttemptPeriod, kept: Kept) -> Counter[Part]:
    working, last = attempt.working, attempt.last_progress
    if attempt.started < kept.at_most < working:  # it had saved before its output showed any work
        working = attempt.started
    saves = (within(at, working, last) for at in (kept.surely, kept.at_most))
    moments = pairwise((attempt.claimed, working, *saves, last, attempt.stopped, attempt.until))
    names: tuple[Part, ...] = ("first_startup" if attempt.is_first else "startup", *PARTS[2:7])
    return Counter({name: until - since for name, (since, until) in zip(names, moments, strict=True)}) + attempt.after


def _shown(attempt: AttemptPeriod, parts: Counter[Part]) -> TimelineAttempt:
    paces, end = attempt.facts.get("paces"), attempt.end
    return {
        "attempt": attempt.number,
        "nodes": attempt.facts.get("nodes") or [attempt.node],
        "claimed_at": attempt.claimed / 1000,
        "ended_at": attempt.until / 1000 if end else None,
        "ending": None if end is None else _ending(attempt, end),
        "seconds": {part: parts[part] / 1000 for part in PARTS if parts[part]},
        "steps_per_second": paces[min(paces)] if paces else None,
    }


def _ending(attempt: AttemptPeriod, end: Transition) -> str:
    words = causes.in_words(attempt.cause)
    if end.state in ("completed", "cancelled"):
        return ": ".join(filter(None, [end.state, words]))
    is_released = (end.reason or "").startswith(causes.RELEASED) and attempt.cause not in causes.CAUSES
    return f"released: {words}" if is_released else words


def _in_words(totals: Counter[Part], lost: int, whole: int) -> str:
    """``87 % of 12 min; lost 95 s: 36 s waiting, 8.1 s start-up, 51 s repeated work``"""
    if not whole:
        return "no work yet"
    least, most = (_percent(ms / whole) for ms in (totals["productive"], totals["productive"] + totals["unknown"]))
    text = f"{least if least == most else f'{least} to {most}'} % of {span(whole / 1000)}"
    if losses := [f"{span(totals[part] / 1000)} {name}" for part, name in LOST.items() if totals[part] >= 50]:
        text += f"; lost {span(lost / 1000)}: {', '.join(losses)}"
    if totals["unknown"] >= 50:
        text += f"; {span(totals['unknown'] / 1000)} of work may have been repeated"
    return text


def _percent(share: float) -> str:
    """Rounded down, so that a job with a loss never has 100."""
    return f"{math.floor(share * 1000) / 10:g}" if share > 0.99 else str(math.floor(share * 100 + 1e-9))
