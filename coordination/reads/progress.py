"""Interprets a job's ``progress.json`` and estimates its remaining time. Pure.

A job may report any JSON value. This module understands a fraction (``0.4``, ``{"fraction": 0.4}``, ``{"percent":
40}``) or a step with a total (``{"step": 1635, "total": 4000}``), and ignores everything else.
"""

from __future__ import annotations

from typing import Any, NamedTuple

PREPARING = "preparing"  # replaces the progress of an attempt that waits for its environment, setup or inputs
MOST_CHARS = 200
MOST_SECONDS_LEFT = 1e18

# Counter keys, each with the possible keys of its total. The first pair that a job reports is used.
COUNTED = (
    ("step", ("of", "steps", "total", "total_steps")),
    ("global_step", ("of", "total", "total_steps", "max_steps")),
    ("iteration", ("of", "total", "iterations")),
    ("done", ("total", "of")),
    ("epoch", ("epochs", "of", "total")),
)


class Far(NamedTuple):
    """A job's progress as a fraction from 0 to 1, and as text."""

    share: float
    says: str


class BarProgress(NamedTuple):
    """What a worker has guessed from a progress bar in a job's log. It is only displayed."""

    share: float
    says: str
    seconds_left: float | None

    @property
    def is_valid(self) -> bool:
        has_valid_time = 0 <= (self.seconds_left or 0) <= MOST_SECONDS_LEFT
        return 0 <= self.share <= 1 and len(self.says) <= MOST_CHARS and has_valid_time


class ProgressReport(NamedTuple):
    """A share that was reported at this time, in milliseconds."""

    at: int
    share: float


def how_far(reported: Any) -> Far | None:
    """Interprets a progress report. Returns None if it is not understood."""
    if (share := _within(reported, 1)) is not None:
        return Far(share, f"{share:.0%}")
    if not isinstance(reported, dict):
        return None
    for name in ("fraction", "progress"):
        if (share := _within(reported.get(name), 1)) is not None:
            return Far(share, f"{share:.0%}")
    if (percent := _within(reported.get("percent"), 100)) is not None:
        return Far(percent / 100, f"{percent:.0f}%")
    for name, totals in COUNTED:
        for total in totals:
            most = _within(reported.get(total), 1e15)
            done = _within(reported.get(name), most) if most else None
            if done is not None and most:
                of = f"{_figure(done)} of {_figure(most)}"
                return Far(done / most, f"{of} done" if name == "done" else f"{name.replace('_', ' ')} {of}")
    return None


def _within(value: Any, most: float) -> float | None:
    """The number, if it is one from 0 to `most`."""
    return value if isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value <= most else None


def _figure(number: float) -> str:
    """Formats a whole number with all its digits, so that different values never look equal."""
    return str(int(number)) if number == int(number) else f"{number:g}"


def seconds_left(first: ProgressReport, newest: ProgressReport, now: int) -> float | None:
    """The remaining time at the rate between two reports. None if there was no progress or the estimate has passed."""
    if newest.at <= first.at or newest.share <= first.share:
        return None
    left = (1 - newest.share) * (newest.at - first.at) / (newest.share - first.share) - (now - newest.at)
    return left / 1000 if left > 0 else None
