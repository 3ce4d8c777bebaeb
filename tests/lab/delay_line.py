"""A process that carries Ethernet frames between the segments of the lab's network, and delays or drops them.

Many kernels lack ``netem``. The frames keep their offload headers and have up to 64 KB, so a gigabit takes only 2,000
of them. The TCP of both ends sees the delay and the loss. `tests.lab.sites` sets it up.
"""

from __future__ import annotations

import heapq
import itertools
import math
import os
import pickle
import random
import select
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

FRAME_BYTES = 1 << 17
FRAMES_PER_READ = 64  # so that a fast sender does not hold up the frames that are due
OFFLOAD_HEADER_BYTES = 10
_TARGET_NUMBER = OFFLOAD_HEADER_BYTES + 5  # a machine's Ethernet address ends with its number
_PROTOCOL = slice(OFFLOAD_HEADER_BYTES + 12, OFFLOAD_HEADER_BYTES + 14)
_IPV4 = b"\x08\x00"


@dataclass
class Bottleneck:
    """One direction of a link. It drops a frame that would wait for longer than `queue_seconds`."""

    bits_per_second: float = math.inf
    queue_seconds: float = math.inf
    _busy_until: float = 0.0

    def departure(self, size_bytes: int, now: float) -> float | None:
        if self._busy_until - now > self.queue_seconds:
            return None
        self._busy_until = max(self._busy_until, now) + 8 * size_bytes / self.bits_per_second
        return self._busy_until


@dataclass
class Segment:
    """Machines that reach each other directly. The lists describe the path to each segment, by its index."""

    machine_numbers: Sequence[int]
    delay_seconds: Sequence[float]
    loss: Sequence[float]
    upload: Bottleneck = field(default_factory=Bottleneck)
    download: Bottleneck = field(default_factory=Bottleneck)


class DelayLine:
    """The frames that are under way. A machine that no segment names is on the first one."""

    def __init__(self, segments: Sequence[Segment], seed: int) -> None:
        self._segments = segments
        self._segment_of = {
            number: index for index, segment in enumerate(segments) for number in segment.machine_numbers
        }
        self._random = random.Random(seed)
        self._order = itertools.count()
        self._in_transit: list[tuple[float, int, int, bytes]] = []
        self._downloading: list[tuple[float, int, int, bytes]] = []

    def accept(self, source: int, frame: bytes, now: float) -> None:
        if frame[_PROTOCOL] != _IPV4:  # ARP takes no time, because a nearby router would respond to it
            for target in range(len(self._segments)):
                if target != source:
                    heapq.heappush(self._downloading, (now, next(self._order), target, frame))
            return
        target = self._segment_of.get(frame[_TARGET_NUMBER], 0)
        if target == source:
            return
        segment = self._segments[source]
        sent = segment.upload.departure(len(frame), now)
        if sent is not None and self._random.random() >= segment.loss[target]:
            heapq.heappush(self._in_transit, (sent + segment.delay_seconds[target], next(self._order), target, frame))

    def take_due(self, now: float) -> Iterator[tuple[int, bytes]]:
        """Yield each frame that has arrived, after the index of its segment."""
        while self._in_transit and self._in_transit[0][0] <= now:
            arrived, order, target, frame = heapq.heappop(self._in_transit)
            received = self._segments[target].download.departure(len(frame), arrived)
            if received is not None:
                heapq.heappush(self._downloading, (received, order, target, frame))
        while self._downloading and self._downloading[0][0] <= now:
            yield heapq.heappop(self._downloading)[2:]

    def seconds_until_due(self, now: float) -> float | None:
        waits = [max(frames[0][0] - now, 0) for frames in (self._in_transit, self._downloading) if frames]
        return min(waits, default=None)


@contextmanager
def running(segments: Sequence[Segment], taps: Sequence[socket.socket], seed: int) -> Iterator[None]:
    """Carry frames between the segments' packet sockets. The process also exits when its parent dies."""
    descriptors = [tap.fileno() for tap in taps]
    command = [sys.executable, "-c", f"import sys; sys.path[:] = {sys.path!r}; from {__name__} import main; main()"]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=descriptors, start_new_session=True
    ) as process:
        pickle.dump((segments, descriptors, seed), process.stdin)
        process.stdin.flush()
        assert process.stdout.readline() == b"ready\n", "the delay line did not start"
        try:
            yield
            assert process.poll() is None, "the delay line has crashed"
        finally:
            process.kill()


def main() -> None:
    segments, descriptors, seed = pickle.load(sys.stdin.buffer)
    with suppress(OSError):  # busy programs must not slow down the network
        os.nice(-10)
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    for descriptor in descriptors:
        os.set_blocking(descriptor, False)
    print("ready", flush=True)
    _carry(DelayLine(segments, seed), descriptors)


def _carry(line: DelayLine, taps: list[int]) -> None:
    parent = sys.stdin.fileno()
    while True:
        readable, _, _ = select.select([parent, *taps], [], [], line.seconds_until_due(time.monotonic()))
        if parent in readable:
            return
        for tap in readable:
            with suppress(BlockingIOError):
                for _ in range(FRAMES_PER_READ):
                    line.accept(taps.index(tap), os.read(tap, FRAME_BYTES), time.monotonic())
        for target, frame in line.take_due(time.monotonic()):
            with suppress(OSError):  # a full queue drops the frame
                os.write(taps[target], frame)
