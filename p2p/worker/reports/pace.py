"""How many steps per second an attempt makes, by the steps of its metrics. Pure, in monotonic seconds."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

LEAST_SECONDS, LEAST_CHANGES = 60.0, 10  # metrics are read every few seconds, which blurs a shorter measurement
MOST_METRICS = 5


class _Stretch(NamedTuple):
    since: float
    first_step: float
    until: float
    step: float
    changes: int = 0


class ReportRate:
    """One thread may call `note` while another reads."""

    __slots__ = ("_stretches",)

    def __init__(self) -> None:
        self._stretches: dict[str, _Stretch] = {}

    def note(self, steps: Mapping[str, float], now: float) -> None:
        """A measurement starts at the first change, because the first value may precede the program's start-up. It
        starts again if the steps do."""
        stretches = dict(self._stretches)
        for name, step in steps.items():
            old = stretches.get(name)
            if old is None or step < old.step:
                stretches[name] = _Stretch(now, step, now, step)
            elif step > old.step:
                since, first_step = (old.since, old.first_step) if old.changes else (now, step)
                stretches[name] = _Stretch(since, first_step, now, step, old.changes + 1)
        self._stretches = stretches

    def per_second(self) -> dict[str, float]:
        """For the first few metrics that were measured long enough."""
        rates = [
            (name, float(f"{(stretch.step - stretch.first_step) / (stretch.until - stretch.since):.3g}"))
            for name, stretch in self._stretches.items()
            if stretch.changes > LEAST_CHANGES and stretch.until - stretch.since >= LEAST_SECONDS
        ]
        return dict(sorted(rates)[:MOST_METRICS])
