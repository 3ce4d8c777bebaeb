"""What the meter reports about concurrent, paused and unfinished downloads."""

from __future__ import annotations

from contextlib import suppress

import pytest

from p2p.transfer.rates import RateMeter

SIZE = 4_000_000


class Meter(RateMeter):
    def __init__(self):
        super().__init__(lambda node, size, seconds: self.rates.update({node: size / seconds}), lambda: self.time)
        self.time = 0.0
        self.rates = {}


@pytest.mark.parametrize("second_node", ["a", "b"])
def test_concurrent_downloads_do_not_make_a_node_look_slow(second_node):
    meter = Meter()
    with meter.receiving("a", SIZE) as count_first, meter.receiving(second_node, SIZE) as count_second:
        meter.time += 2
        count_first(SIZE)
        count_second(SIZE)
    assert meter.rates == {"a": SIZE, second_node: SIZE}


@pytest.mark.parametrize("pause_seconds", [0.5, 15])
def test_unfinished_downloads_count_and_pauses_do_not(pause_seconds):
    meter = Meter()
    for _ in range(2):
        meter.time += pause_seconds
        with suppress(ConnectionError), meter.receiving("a", 10 * SIZE) as count:
            meter.time += 0.25
            count(SIZE)
            raise ConnectionError
    assert meter.rates == {"a": 4 * SIZE}


def test_small_response_is_not_measured():
    meter = Meter()
    with meter.receiving("a", 100) as count:
        meter.time += 5
        count(100)
    assert not meter.rates
