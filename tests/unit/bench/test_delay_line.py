"""The lab's delay line, on a simulated clock."""

from __future__ import annotations

from tests.lab.delay_line import OFFLOAD_HEADER_BYTES, Bottleneck, DelayLine, Segment


def line_with_frames(sender: Segment, count: int, seed: int = 0) -> DelayLine:
    line = DelayLine([sender, Segment([11], delay_seconds=[0.5, 0], loss=[0, 0])], seed)
    headers = bytes(OFFLOAD_HEADER_BYTES) + bytes.fromhex("02000000000b 020000000002 0800")
    for number in range(count):
        line.accept(0, (headers + str(number).encode()).ljust(1_000), now=0)
    return line


def test_full_uplink_delays_frames_up_to_its_queue_and_drops_the_rest():
    line = line_with_frames(Segment([], [0, 0.5], [0, 0], upload=Bottleneck(8_000, queue_seconds=2)), count=10)
    assert [len(list(line.take_due(now))) for now in (1.4, 1.5, 2.5, 3.5, 100)] == [0, 1, 1, 1, 0]


def test_seed_chooses_the_lost_frames():
    def arrivals(seed):
        return list(line_with_frames(Segment([], [0, 0.5], [0, 0.01]), 5_000, seed).take_due(1))

    assert arrivals(1) == arrivals(1) != arrivals(2)
    assert 4_930 < len(arrivals(1)) < 4_970
