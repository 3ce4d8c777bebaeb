"""In-memory statistics of the queue: waiting times, run times and the number of pending jobs.

They are computed from events (``waited_ms`` and ``ran_ms``) in two forms: per minute for the last `MINUTES` minutes,
for quantiles, and as totals per kind, for Prometheus histograms. A node sees only the events since it started. The
number of finished jobs per minute is stored in the queue instead (`QueueReader.ends_since`).

Each minute has `BUCKETS` counters that are an eighth of an octave wide, as in HDR Histogram
(https://hdrhistogram.github.io/HdrHistogram/). A quantile is therefore off by at most 6 %, for any number of jobs.
"""

from __future__ import annotations

import threading
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from math import ceil
from typing import Annotated, NamedTuple

from typing_extensions import TypedDict

from coordination.events import Event
from coordination.events import EventType as E
from coordination.responses import says

MINUTES = 1_440
MAX_KINDS = 100  # beyond that many, kinds are counted together as `OTHER`
OTHER = "(other)"
LONGEST_MS = (1 << 32) - 1  # 49 days
BUCKETS = 240
# Upper bounds of the per-kind histograms in seconds, ranging from an immediate claim to a training run.
BOUNDS_SECONDS = (
    0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3_600.0, 14_400.0, 43_200.0, 86_400.0,
)  # fmt: skip
WHATS = ("submitted", "completed", "failed", "cancelled", "retried")
_BOUNDS_MS = [round(bound * 1000) for bound in BOUNDS_SECONDS]
_OF_ENDS = frozenset({E.WORK_COMPLETED, E.WORK_FAILED, E.WORK_RETRIED})


def bucket_of(ms: int) -> int:
    """The bucket of a duration: exact below 16 ms, then eight to an octave."""
    shift = max(ms.bit_length() - 4, 0)
    return (shift << 3) + (ms >> shift)


def middle_of(bucket: int) -> float:
    """The milliseconds in the middle of a bucket."""
    if bucket < 16:
        return float(bucket)
    shift = (bucket >> 3) - 1
    return float(((bucket & 7) + 8 << shift) + ((1 << shift) - 1) / 2)


def quantile(counts: Sequence[int], q: float) -> float | None:
    """The `q` quantile in seconds, or None if the counts are empty."""
    upto = list(accumulate(counts))
    if not upto or not upto[-1]:
        return None
    rank = max(ceil(q * upto[-1] - 1e-9), 1)  # the nearest rank, counted from 1
    return round(middle_of(bisect_left(upto, rank)) / 1000, 3)


class DurationCounts(NamedTuple):
    """Durations since this process started. `counts` has one non-cumulative count for each of `BOUNDS_SECONDS`, and a
    last one for longer durations."""

    counts: tuple[int, ...]
    sum_seconds: float

    @property
    def cumulative(self) -> tuple[int, ...]:
        """The cumulative count for each bound, followed by the total."""
        return tuple(accumulate(self.counts))


class Minutes(NamedTuple):
    """Values per minute, oldest first. None means that there is no data for that minute."""

    pending: list[int | None]
    wait_median: list[float | None]
    wait_p90: list[float | None]
    run_median: list[float | None]
    run_p90: list[float | None]


class _Series:
    """Durations of one sort: by minute, and by kind since the start."""

    __slots__ = ("by_kind", "by_minute", "minute", "newest")

    def __init__(self) -> None:
        self.by_minute: dict[int, array[int]] = {}
        self.by_kind: dict[str, list[int]] = {}  # the counts by bound, then the sum in ms
        self.minute, self.newest = -1, array("I")

    def note(self, minute: int, kind: str, ms: int, many: int) -> None:
        if minute != self.minute:
            self._turn_to(minute)
        ms = 0 if ms < 0 else LONGEST_MS if ms > LONGEST_MS else ms
        self.newest[bucket_of(ms)] += many
        sums = self.by_kind.get(kind)
        if sums is None:
            sums = self._new_kind(kind)
        sums[bisect_left(_BOUNDS_MS, ms)] += many
        sums[-1] += ms * many

    def _turn_to(self, minute: int) -> None:
        """Switches to another minute, which may be an earlier one after a clock correction."""
        if minute not in self.by_minute:
            self.by_minute[minute] = array("I", bytes(4 * BUCKETS))
            for old in sorted(self.by_minute)[:-MINUTES]:
                del self.by_minute[old]
        self.minute, self.newest = minute, self.by_minute.setdefault(minute, array("I", bytes(4 * BUCKETS)))

    def _new_kind(self, kind: str) -> list[int]:
        if len(self.by_kind) >= MAX_KINDS:
            kind = OTHER
        return self.by_kind.setdefault(kind, [0] * (len(_BOUNDS_MS) + 2))

    def histograms(self) -> dict[str, DurationCounts]:
        return {kind: DurationCounts(tuple(sums[:-1]), sums[-1] / 1000) for kind, sums in self.by_kind.items()}


class QueueStats:
    """Thread-safe. Subscribe `on_events` to the event bus."""

    def __init__(self, pending: Callable[[], int], now_ms: Callable[[], int]) -> None:
        """`pending` returns the current number of pending jobs, and must be thread-safe."""
        self._pending_now, self._now_ms = pending, now_ms
        self._lock = threading.Lock()
        self._waits, self._runs = _Series(), _Series()
        self._depths: dict[int, int] = {now_ms() // 60_000: pending()}  # minute -> pending jobs at its last event

    def on_events(self, batch: Sequence[tuple[int, Event]]) -> None:
        waits, runs = self._waits, self._runs
        with self._lock:
            for _, event in batch:
                minute, fields = event.at_ms // 60_000, event.fields
                if event.type is E.WORK_CLAIMED:
                    if (ms := fields.get("waited_ms")) is not None:
                        waits.note(minute, fields["kind"], ms, event.many)
                elif event.type in _OF_ENDS and (ms := fields.get("ran_ms")) is not None:
                    runs.note(minute, fields["kind"], ms, event.many)
            if batch:
                self._note_depth(batch[-1][1].at_ms // 60_000)

    def _note_depth(self, minute: int) -> None:
        if minute not in self._depths:
            for old in sorted(self._depths)[: -MINUTES + 1]:
                del self._depths[old]
        self._depths[minute] = self._pending_now()

    def waits(self) -> dict[str, DurationCounts]:
        """Per kind, the time from becoming pending to being claimed."""
        with self._lock:
            return self._waits.histograms()

    def runs(self) -> dict[str, DurationCounts]:
        """Per kind, the run time of attempts, regardless of their result."""
        with self._lock:
            return self._runs.histograms()

    def minutes(self, first: int, count: int) -> Minutes:
        """The values of `count` minutes from `first` (unix seconds // 60). A whole day takes a few milliseconds."""
        numbers = range(first, first + count)
        with self._lock:
            self._note_depth(self._now_ms() // 60_000)
            depths = dict(self._depths)
            waits, runs = ([series.by_minute[n][:] if n in series.by_minute else None for n in numbers]
                           for series in (self._waits, self._runs))  # fmt: skip
        return Minutes(
            _carried_forward(depths, numbers),
            *([quantile(counts, q) if counts is not None else None for counts in of]
              for of in (waits, runs) for q in (0.5, 0.9)),
        )  # fmt: skip


def _carried_forward(depths: dict[int, int], numbers: range) -> list[int | None]:
    """The pending jobs at the end of each minute. A minute without events repeats the previous value."""
    known = sorted(depths)
    found: list[int | None] = []
    for number in numbers:
        at = bisect_right(known, number)
        found.append(depths[known[at - 1]] if at and number <= known[-1] else None)
    return found


class EndsByMinute(TypedDict):
    """The number of jobs in each minute."""

    submitted: list[int]
    completed: list[int]
    failed: list[int]
    cancelled: list[int]
    retried: list[int]


class Quantiles(TypedDict):
    """Durations in seconds, for each minute. A value is null if there was nothing to measure."""

    median: list[float | None]
    p90: list[float | None]


class QueueStatsHistory(TypedDict):
    minutes: Annotated[list[int], says("start of each minute in unix seconds, oldest first; the last is incomplete")]
    total: EndsByMinute
    kinds: Annotated[dict[str, EndsByMinute], says("by kind")]
    pending: Annotated[list[int | None], says("pending jobs at the end of each minute; null if not measured")]
    wait_seconds: Annotated[Quantiles, says("time from pending to started")]
    run_seconds: Quantiles


def history(
    ends: Iterable[tuple[int, str, str, int]], observed: QueueStats, last: int, count: int
) -> QueueStatsHistory:
    """The body of ``/work_queue/history``: `count` minutes up to number `last`. `ends` is `QueueReader.ends_since`."""
    first = last - count + 1
    kinds: dict[str, dict[str, list[int]]] = {}
    total = {what: [0] * count for what in WHATS}
    for minute, kind, what, n in ends:
        if first <= minute <= last and what in total:
            of_kind = kinds.get(kind) or kinds.setdefault(kind, {known: [0] * count for known in WHATS})
            of_kind[what][minute - first] += n
            total[what][minute - first] += n
    seen = observed.minutes(first, count)
    return {
        "minutes": [minute * 60 for minute in range(first, last + 1)],
        "total": _ends(total),
        "kinds": {kind: _ends(kinds[kind]) for kind in sorted(kinds)},
        "pending": seen.pending,
        "wait_seconds": {"median": seen.wait_median, "p90": seen.wait_p90},
        "run_seconds": {"median": seen.run_median, "p90": seen.run_p90},
    }


def _ends(by_what: dict[str, list[int]]) -> EndsByMinute:
    submitted, completed, failed, cancelled, retried = (by_what[what] for what in WHATS)
    return EndsByMinute(submitted=submitted, completed=completed, failed=failed, cancelled=cancelled, retried=retried)
