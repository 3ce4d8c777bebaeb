"""How far a job is by what it says of itself in ``progress.json``, and how long it will take yet. Pure.

A job may report any JSON value. What is read here is a share (``0.4``, ``{"fraction": 0.4}``, ``{"percent": 40}``) or a
step of so many (``{"step": 1635, "total": 4000}``). Anything else says nothing of how far it is.
"""

from __future__ import annotations

from typing import Any, NamedTuple

WAITS_FOR_UPGRADE = "waits_for_upgrade"  # replaces the progress of an attempt whose files cannot be recorded yet

# What counts, and what says of how many: the first pair that a job reports.
COUNTED = (
    ("step", ("of", "steps", "total", "total_steps")),
    ("global_step", ("of", "total", "total_steps", "max_steps")),
    ("iteration", ("of", "total", "iterations")),
    ("done", ("total", "of")),
    ("epoch", ("epochs", "of", "total")),
)


class Far(NamedTuple):
    """How far a job is: the share, 0 to 1, and the same in words."""

    share: float
    says: str


class Report(NamedTuple):
    """A share that was reported at this time, in milliseconds."""

    at: int
    share: float


def how_far(reported: Any) -> Far | None:
    """What a job's progress says of how far it is; None if it does not say."""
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
    """All its digits: where two figures differ they are not cut."""
    return str(int(number)) if number == int(number) else f"{number:g}"


def seconds_left(first: Report, newest: Report, now: int) -> float | None:
    """How long it takes yet if it goes on as between these two reports. None if that cannot be told: it has not moved,
    or it is over the time that this would have taken."""
    if newest.at <= first.at or newest.share <= first.share:
        return None
    left = (1 - newest.share) * (newest.at - first.at) / (newest.share - first.share) - (now - newest.at)
    return left / 1000 if left > 0 else None
