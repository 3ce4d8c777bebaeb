"""When an interactive job counts as idle."""

from __future__ import annotations

import pytest

from p2p.features.interactive.idle import IdleClock
from p2p.features.interactive.in_job.shared_terminal import Scrollback


def run(*, until=20_000, stamp=lambda now: 0, cpu=lambda now: 0.0, gpu=lambda now: None):
    """The times of the warnings and of the stop, for a job with a limit of one hour."""
    clock, warnings = IdleClock(3_600, 0), []
    for now in range(0, until, 5):
        clock.observe(now, input_stamp=stamp(now), cpu_seconds=cpu(now), gpu_percent=gpu(now))
        if clock.take_warning(now):
            warnings.append(now)
        elif clock.is_over(now):
            return warnings, now
    return warnings, None


@pytest.mark.parametrize(
    ("signs", "expected"),
    [
        pytest.param({}, ([3_000], 3_600), id="nothing"),
        pytest.param({"cpu": lambda now: now * 0.03, "gpu": lambda now: 0.0}, ([3_000], 3_600), id="an editor polls"),
        pytest.param({"cpu": lambda now: now // 600 * 2.0}, ([3_000], 3_600), id="short bursts"),
        pytest.param({"cpu": lambda now: now * 0.5}, ([], None), id="CPU work"),
        pytest.param({"gpu": lambda now: 80.0 * (now <= 5_000)}, ([8_000], 8_600), id="GPU work that ends"),
        pytest.param({"stamp": lambda now: int(now >= 3_500)}, ([3_000, 6_500], 7_100), id="input after the warning"),
    ],
)
def test_job_is_warned_once_and_then_stopped(signs, expected):
    assert run(**signs) == expected


def test_late_warning_still_gives_the_whole_notice():
    clock = IdleClock(3_600, 0)
    assert not clock.is_over(9_000)
    assert clock.take_warning(9_000)
    assert (clock.is_over(9_599), clock.is_over(9_600)) == (False, True)


def test_scrollback_is_bounded_and_continues_at_an_offset():
    scrollback = Scrollback(4)
    scrollback.add(b"abc")
    assert scrollback.since(None) == (0, b"abc")
    scrollback.add(b"def")
    assert [scrollback.since(offset) for offset in (None, 1, 5, 9)] == [(2, b"cdef"), (2, b"cdef"), (5, b"f"), (6, b"")]
