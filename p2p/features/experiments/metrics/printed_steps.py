"""Gives each printed value its step, if the job has a step pattern. Pure.

Within a stream, that is the last step before the value. The order of lines in two streams is not recorded, so values
whose steps are in the other stream are paired with them by their number, once both streams are read.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict, deque
from itertools import islice

from p2p.features.experiments.metrics.printed_lines import Printed

MOST_UNPAIRED = 20_000  # steps of a stream, and values of a metric
OTHER = {"stdout": "stderr", "stderr": "stdout"}


class PrintedSteps:
    def __init__(self) -> None:
        self._steps = {stream: deque[float](maxlen=MOST_UNPAIRED) for stream in OTHER}
        self._counts: Counter[str] = Counter()  # of steps, by stream
        self._waiting: defaultdict[tuple[str, str], list[Printed]] = defaultdict(list)  # by metric and stream
        self._paired: Counter[tuple[str, str]] = Counter()  # steps
        self._unmoved: Counter[tuple[str, str]] = Counter()  # values at the first step of their own stream
        self._guessed: set[tuple[str, str]] = set()

    def current(self, stream: str) -> float | None:
        return self._steps[stream][-1] if self._steps[stream] else None

    def advance(self, stream: str, step: float) -> None:
        if repr(step) != repr(self.current(stream)):
            self._steps[stream].append(step)
            self._counts[stream] += 1

    def add(self, metric: str, printed: Printed) -> list[Printed]:
        """The values of the metric whose steps are now known."""
        key = (metric, printed.stream)
        if printed.step is not None:
            self._unmoved[key] += self._counts[printed.stream] == 1
            return [*self._waiting.pop(key, ()), printed]
        self._waiting[key].append(printed)
        return self._pair(key, final=True) if len(self._waiting[key]) >= MOST_UNPAIRED else []

    def flush(self, *, final: bool) -> list[tuple[str, Printed]]:
        """Call when all output so far is read."""
        return [(key[0], printed) for key in list(self._waiting) for printed in self._pair(key, final=final)]

    def _pair(self, key: tuple[str, str], *, final: bool) -> list[Printed]:
        values, other = self._waiting.pop(key), OTHER[key[1]]
        if self._counts[key[1]] or not self._counts[other]:
            return values  # they came before the first step
        steps = list(islice(reversed(self._steps[other]), self._counts[other] - self._paired[key]))[::-1]
        spare = len(steps) - len(values)  # the next step may have started, or its line may be unfinished
        if key not in self._guessed and spare in ((0, 1) if final else (-1, 0, 1)):
            if spare < 0:
                self._waiting[key].append(values.pop())
            self._paired[key] += len(values)
            return [printed._replace(step=step) for printed, step in zip(values, steps, strict=False)]
        self._guessed.add(key)
        self._paired[key], steps = self._counts[other], steps or [self._steps[other][-1]]
        return [
            printed._replace(step=steps[math.ceil(n * len(steps) / len(values)) - 1])
            for n, printed in enumerate(values, 1)
        ]

    def uncertain(self, *, complete: bool) -> list[tuple[str, str]]:
        """The metrics whose steps may be wrong, each with its stream. With `complete`, every step has finished."""
        unpaired = (key for key, count in self._paired.items() if complete and count < self._counts[OTHER[key[1]]])
        unmoved = (
            key
            for key, count in self._unmoved.items()
            if count > 1 and self._counts[key[1]] == 1 < self._counts[OTHER[key[1]]]
        )
        return sorted({*self._guessed, *unpaired, *unmoved})
