"""Formats the timeline of a job: its goodput, and a table of its newest attempts."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from coordination.wording import figure, span
from p2p.cli.output.terminal import NOTHING, Table

if TYPE_CHECKING:
    from coordination.jobs.experiments.timeline import Part, Timeline, TimelineAttempt

MOST_ROWS = 8
LEAST_SECONDS = 1.0  # less is not worth a mention
_APART: dict[Part, str] = {"queued": "queued", "first_startup": "first start-up", "stopped": "until a manual retry"}
_COLUMNS: dict[str, tuple[Part, ...]] = {
    "START-UP": ("first_startup", "startup"),
    "KEPT": ("productive",),
    "UNKNOWN": ("unknown",),
    "REPEATED": ("repeated",),
    "HUNG": ("hung",),
    "WAITING": ("waiting",),
}


def facts(timeline: Timeline) -> list[tuple[str, str]]:
    """Names and texts."""
    seconds = timeline["seconds"]
    apart = [f"{span(seconds[part])} {name}" for part, name in _APART.items() if seconds[part] >= LEAST_SECONDS]
    goodput = timeline["says"] + (f" (not counted: {', '.join(apart)})" if apart else "")
    return [("goodput", goodput), *(("note", note) for note in timeline["notes"])]


def table(timeline: Timeline) -> list[str | Table]:
    """Empty for a single attempt. Columns without a value are left out."""
    attempts = timeline["attempts"][-MOST_ROWS:]
    if len(attempts) < 2:
        return []
    head, rows = ("TRY", "NODE", "CLAIMED", *_COLUMNS, "STEPS/S", "ENDED"), list(map(_row, attempts))
    empty = [name for at, name in enumerate(head) if all(row[at] == NOTHING for row in rows)]
    shown = Table(head, rows, wide=("ENDED",), spare=("CLAIMED",)).without(empty)
    more = [f"the newest {MOST_ROWS} attempts (--json has more):"] if len(timeline["attempts"]) > MOST_ROWS else []
    return ["", *more, shown]


def _row(attempt: TimelineAttempt) -> list[str]:
    first, *others = attempt["nodes"]
    sums = (sum(attempt["seconds"].get(part, 0) for part in parts) for parts in _COLUMNS.values())
    return [
        str(attempt["attempt"]),
        ",".join([first, *others[:3]]) + ",…" * (len(others) > 3),
        time.strftime("%m-%d %H:%M:%S", time.localtime(attempt["claimed_at"])),
        *(span(seconds) if seconds >= 0.05 else NOTHING for seconds in sums),
        figure(pace) if (pace := attempt["steps_per_second"]) else NOTHING,
        attempt["ending"] or "in progress",
    ]


def losses(timeline: Timeline | None) -> list[str]:
    """One line about a finished job that has lost time, or none."""
    if timeline is None or timeline["lost_seconds"] + timeline["seconds"]["unknown"] < LEAST_SECONDS:
        return []
    return [
        f"useful work took {timeline['says']}" + " (p2pctl job has notes on these figures)" * bool(timeline["notes"])
    ]
