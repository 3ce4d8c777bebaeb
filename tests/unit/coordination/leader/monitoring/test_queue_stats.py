"""Wait and run time statistics from the events of a real queue, and the bounds on their storage."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable

import pytest

from coordination.events import Event
from coordination.events import EventType as E
from coordination.leader.monitoring.queue_stats import (
    BOUNDS_SECONDS,
    BUCKETS,
    LONGEST_MS,
    MAX_KINDS,
    MINUTES,
    OTHER,
    WHATS,
    QueueStats,
    bucket_of,
    history,
    middle_of,
    quantile,
)
from tests.unit.coordination.drive import MINUTE, T0, Queue, new_job

FIRST = T0 // MINUTE


class Watched:
    """A queue and its statistics."""

    def __init__(self) -> None:
        self.queue = Queue()
        self.queue_stats = QueueStats(lambda: self.queue.state.pending_total, lambda: self.queue.now)
        self._heard = 0

    def told(self, type: E) -> dict[str, object]:
        """Deliver all new events to the statistics and return the fields of the newest event of this type."""
        new = self.queue.events[self._heard :]
        self._heard = len(self.queue.events)
        self.queue_stats.on_events(list(enumerate(new)))
        return next(event.fields for event in reversed(self.queue.events) if event.type is type)


@pytest.fixture
def watched() -> Watched:
    return Watched()


def after(watched: Watched, ms: int) -> Queue:
    watched.queue.now += ms
    return watched.queue


def a_claim(watched: Watched) -> object:
    watched.queue.claim("a")
    return watched.told(E.WORK_CLAIMED)["waited_ms"]


def became_pending_at_once(watched: Watched) -> None:
    watched.queue.submit(new_job("a"))


def was_not_due_before(watched: Watched) -> None:
    watched.queue.submit(new_job("a", not_before_ms=T0 + 60_000))
    after(watched, 60_000).wake()


def waited_for_a_dependency(watched: Watched) -> None:
    watched.queue.submit(new_job("first"), new_job("a", depends_on=("first",)))
    watched.queue.claim("first")
    after(watched, 500_000).finish("first")


def was_released(watched: Watched) -> None:
    watched.queue.submit(new_job("a"))
    after(watched, 70_000).claim("a")
    watched.queue.begin("a")
    after(watched, 900_000).release("a")


def failed_and_backed_off(watched: Watched) -> None:
    watched.queue.submit(new_job("a", backoff_ms=10_000))
    watched.queue.claim("a")
    watched.queue.begin("a")
    watched.queue.finish("a", ok=False)
    after(watched, 60_000).wake()


def was_retried_by_hand(watched: Watched) -> None:
    watched.queue.submit(new_job("a"))
    after(watched, 60_000).cancel("a")
    after(watched, 60_000).retry("a")


def has_a_long_history(watched: Watched) -> None:
    watched.queue.submit(new_job("a"))
    for _ in range(150):
        watched.queue.claim("a")
        after(watched, 1_000).release("a")


@pytest.mark.parametrize(
    "story",
    [
        became_pending_at_once, was_not_due_before, waited_for_a_dependency, was_released, failed_and_backed_off,
        was_retried_by_hand, has_a_long_history,
    ],
)  # fmt: skip
def test_a_wait_counts_from_when_the_job_could_have_been_placed(
    watched: Watched, story: Callable[[Watched], None]
) -> None:
    story(watched)
    after(watched, 7_000)
    assert a_claim(watched) == 7_000


def test_clock_correction_does_not_give_a_negative_wait(watched: Watched) -> None:
    watched.queue.submit(new_job("a"))
    after(watched, -3_600_000)
    assert a_claim(watched) == 0


@pytest.mark.parametrize("ok", [True, False])
def test_run_time_is_measured_for_both_success_and_failure(watched: Watched, ok: bool) -> None:
    watched.queue.submit(new_job("a"))
    watched.queue.claim("a")
    after(watched, 3_000).begin("a")
    after(watched, 11_000).finish("a", ok=ok)
    assert watched.told(E.WORK_COMPLETED if ok else E.WORK_RETRIED)["ran_ms"] == 11_000


def test_a_second_attempt_is_not_counted_from_the_start_of_the_first(watched: Watched) -> None:
    watched.queue.submit(new_job("a", max_attempts=2))
    for attempt, ms in ((1, 50_000), (2, 4_000)):
        watched.queue.claim("a")
        watched.queue.begin("a", attempt=attempt)
        after(watched, ms).finish("a", ok=False, attempt=attempt)
    assert watched.told(E.WORK_FAILED)["ran_ms"] == 4_000


def test_attempt_without_a_reported_start_has_no_run_time(watched: Watched) -> None:
    watched.queue.submit(new_job("a"))
    watched.queue.claim("a")
    after(watched, 5_000).finish("a")
    assert "ran_ms" not in watched.told(E.WORK_COMPLETED)
    assert watched.queue_stats.runs() == {}


def test_start_reported_with_the_result_counts(watched: Watched) -> None:
    watched.queue.submit(new_job("a"))
    watched.queue.claim("a")
    after(watched, 5_000).finish("a", started_ms=T0 + 2_000)
    assert watched.told(E.WORK_COMPLETED)["ran_ms"] == 3_000


def test_histograms_by_kind_are_cumulative(watched: Watched) -> None:
    for n, wait in enumerate((100, 101, 1_000, 3_600_000, 200_000_000)):
        watched.queue.submit(new_job(f"j{n}", kind="training"))
        after(watched, wait).claim(f"j{n}")
    watched.told(E.WORK_CLAIMED)
    (kind, told), *others = watched.queue_stats.waits().items()
    assert (kind, others) == ("training", [])
    upto = dict(zip(BOUNDS_SECONDS, told.cumulative, strict=False))
    assert (upto[0.05], upto[0.1], upto[0.25], upto[0.5], upto[1.0]) == (0, 1, 2, 2, 3)
    assert (upto[3_600.0], upto[86_400.0], told.cumulative[-1]) == (4, 4, 5)
    assert told.sum_seconds == pytest.approx(203_601.201)


def test_buckets_are_ordered_and_narrow() -> None:
    some = sorted({*range(5_000), *(random.Random(1).randrange(LONGEST_MS) for _ in range(5_000)), LONGEST_MS})
    buckets = [bucket_of(ms) for ms in some]
    assert buckets == sorted(buckets) and buckets[0] == 0 and buckets[-1] == BUCKETS - 1
    for ms, bucket in zip(some, buckets, strict=True):
        assert abs(middle_of(bucket) - ms) <= ms / 16 + 0.5


def test_quantiles_approximate_the_exact_values() -> None:
    draw = random.Random(2)
    for n in (1, 2, 9, 10, 11, 5_000):
        durations = sorted(int(draw.lognormvariate(8, 2)) for _ in range(n))
        counts = [0] * BUCKETS
        for ms in durations:
            counts[bucket_of(ms)] += 1
        for q in (0.5, 0.9):
            exact = durations[-(-int(q * 10) * n // 10) - 1] / 1000  # nearest rank
            assert quantile(counts, q) == pytest.approx(exact, rel=0.07, abs=0.002), (n, q)
    assert quantile([0] * BUCKETS, 0.5) is None


def test_history_has_every_minute_once_and_in_order(watched: Watched) -> None:
    queue = watched.queue
    queue.submit(new_job("a"), new_job("b"), new_job("c", kind="training"))
    watched.told(E.WORK_QUEUED)
    after(watched, MINUTE).claim("a")
    watched.told(E.WORK_CLAIMED)
    queue.begin("a")
    after(watched, 2 * MINUTE).finish("a")
    queue.cancel("c")
    watched.told(E.WORK_CANCELLED)
    queue.now += MINUTE
    ends = [(minute, kind, what, n) for minute, kind, what, n in queue.rows("minutes")]
    told = history(ends, watched.queue_stats, FIRST + 4, 6)
    assert told["minutes"] == [(FIRST + n) * 60 for n in range(-1, 5)]
    assert told["total"]["submitted"] == [0, 3, 0, 0, 0, 0]
    assert told["total"]["completed"] == [0, 0, 0, 0, 1, 0]
    assert told["kinds"]["training"]["cancelled"] == [0, 0, 0, 0, 1, 0]
    assert set(told["total"]) == set(told["kinds"]["command"]) == set(WHATS)
    assert told["kinds"]["command"]["submitted"] == [0, 2, 0, 0, 0, 0]
    assert told["pending"] == [None, 3, 2, 2, 1, 1], "earlier minutes are unknown, and idle ones keep the count"
    assert told["wait_seconds"]["median"] == [None, None, pytest.approx(60, rel=0.07), None, None, None]
    assert told["run_seconds"]["p90"] == [None, None, None, None, pytest.approx(120, rel=0.07), None]


def test_minutes_and_kinds_are_bounded_and_the_sums_stay_right() -> None:
    now = [T0]
    observed = QueueStats(lambda: 7, lambda: now[0])
    for n in range(3 * MINUTES):
        now[0] = T0 + n * MINUTE
        fields = {"job": "j", "kind": f"kind{n % (MAX_KINDS + 50)}", "ran_ms": n, "waited_ms": n}
        observed.on_events([(n, Event(type, now[0], fields)) for type in (E.WORK_CLAIMED, E.WORK_COMPLETED)])
    for series in (observed._waits, observed._runs):
        assert len(series.by_minute) == MINUTES
        assert len(series.by_kind) == MAX_KINDS + 1 and OTHER in series.by_kind
    assert len(observed._depths) <= MINUTES
    assert sum(told.cumulative[-1] for told in observed.waits().values()) == 3 * MINUTES
    assert observed.minutes(FIRST + 2 * MINUTES, MINUTES).run_median.count(None) == 0
    observed.on_events([(0, Event(E.WORK_CLAIMED, T0, {"kind": "k", "waited_ms": 1}))])  # a timestamp far in the past
    assert len(observed._waits.by_minute) <= MINUTES + 1


def test_stats_can_be_read_while_events_arrive() -> None:
    observed, stop = QueueStats(lambda: 0, lambda: T0), threading.Event()
    failures: list[BaseException] = []

    def ask() -> None:
        try:
            while not stop.is_set():
                observed.minutes(FIRST - 10, 60)
                observed.waits()
        except BaseException as error:
            failures.append(error)

    asker = threading.Thread(target=ask)
    asker.start()
    try:
        for n in range(20_000):
            at = T0 + n * 1_000
            observed.on_events([(n, Event(E.WORK_CLAIMED, at, {"kind": f"k{n % 50}", "waited_ms": n}))])
    finally:
        stop.set()
        asker.join()
    assert not failures
    assert sum(told.cumulative[-1] for told in observed.waits().values()) == 20_000
