"""Thread-safe histograms, recent maxima and request counts."""

from __future__ import annotations

import threading

import pytest

from p2p.system.histograms import REQUEST_BOUNDS, WRITE_BOUNDS, Histogram, RecentMaximum, Traffic


@pytest.mark.parametrize(
    ("seconds", "upto"),
    [(0.0, 0.1), (0.1, 0.1), (0.100001, 1.0), (1.0, 1.0), (1.1, None), (-5.0, 0.1)],
    ids=["zero", "on a bound", "just over", "the last bound", "beyond", "a clock that went back"],
)
def test_duration_is_counted_in_the_right_bucket(seconds: float, upto: float | None) -> None:
    histogram = Histogram((0.1, 1.0))
    histogram.observe(seconds)
    told = histogram.look()
    first = told.bounds.index(upto) if upto is not None else 2
    assert told.cumulative == tuple(int(n >= first) for n in range(3))
    assert told.sum_seconds == max(seconds, 0.0)


def test_snapshot_is_consistent_while_another_thread_observes() -> None:
    histogram, stop = Histogram(WRITE_BOUNDS), threading.Event()

    def work() -> None:
        n = 0
        while not stop.is_set():
            histogram.observe((n % 100) / 10)
            n += 1

    thread = threading.Thread(target=work)
    thread.start()
    try:
        before = histogram.look()
        for _ in range(2_000):
            now = histogram.look()
            assert list(now.cumulative) == sorted(now.cumulative)
            assert all(a <= b for a, b in zip(before.cumulative, now.cumulative, strict=True))
            assert now.sum_seconds >= before.sum_seconds
            before = now
    finally:
        stop.set()
        thread.join()
    assert before.cumulative[-1] > 0


def test_bounds_are_strictly_increasing() -> None:
    assert list(WRITE_BOUNDS) == sorted(set(WRITE_BOUNDS)) and list(REQUEST_BOUNDS) == sorted(set(REQUEST_BOUNDS))


def test_recent_maximum_expires_with_time_and_not_on_reading() -> None:
    worst = RecentMaximum(seconds=60)
    worst.observe(10.0, 0.5)
    worst.observe(10.9, 0.2)
    worst.observe(40.0, 0.1)
    assert (worst.look(40.0), worst.look(40.0)) == (0.5, 0.5)
    assert worst.look(69.9) == 0.5 and worst.look(70.1) == 0.1
    assert worst.look(200.0) == 0.0
    for second in range(100, 10_000):
        worst.observe(float(second), 0.0)
    assert len(worst._largest) <= 60, "it keeps a minute and no more"


def test_long_lived_requests_are_counted_but_not_timed() -> None:
    traffic = Traffic()
    traffic.served("/events", "GET", "2xx", None)
    traffic.served("/jobs", "POST", "2xx", 0.02)
    assert traffic.requests == {("/events", "GET", "2xx"): 1, ("/jobs", "POST", "2xx"): 1}
    assert set(traffic.durations) == {"/jobs"}
