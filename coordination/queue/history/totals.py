"""What one subject did in one step, and its stored form. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import NamedTuple

import msgpack

MOST_NUMBERS = 12  # of a step or a publication
# The counters of work. They are stored, so their names never change.
COMPLETED, FAILED, RETRIED, RUN_MS, GPU_MS = "completed", "failed", "retried", "run_ms", "gpu_ms"
PUBLISHED = "published"
CUT = "cut"  # how often `MOST_NUMBERS` has dropped a number
# The counters of capacity are named ``RESOURCE USE``, where the use is `BUSY` or the cause of idleness.
GPU, CPU, BUSY = "gpu", "cpu", "busy"

Extent = tuple[int, float, float, float, float]  # the count, sum, minimum, maximum and last value of a number


class Totals(NamedTuple):
    counters: Mapping[str, int]
    numbers: Mapping[str, Extent] = {}

    @classmethod
    def of_numbers(cls, numbers: Mapping[str, float]) -> Totals:
        kept = {name: (1, value, value, value, value) for name, value in islice(numbers.items(), MOST_NUMBERS)}
        return cls({CUT: 1} if len(numbers) > MOST_NUMBERS else {}, kept)

    @classmethod
    def unpacked(cls, body: bytes) -> Totals:
        return cls(*msgpack.unpackb(body, use_list=False))

    def packed(self) -> bytes:
        return bytes(msgpack.packb(self))

    def plus(self, later: Totals) -> Totals:
        """The later numbers come first and are kept first, so that a program's old names give way to its new ones."""
        counters, numbers = dict(self.counters), dict(later.numbers)
        for name, amount in later.counters.items():
            counters[name] = counters.get(name, 0) + amount
        for name, old in self.numbers.items():
            if (new := numbers.get(name)) is not None:
                numbers[name] = (old[0] + new[0], old[1] + new[1], min(old[2], new[2]), max(old[3], new[3]), new[4])
            elif len(numbers) < MOST_NUMBERS:
                numbers[name] = old
            else:
                counters[CUT] = counters.get(CUT, 0) + 1
        return Totals(counters, numbers)
