"""An array as one row: its members by state as a bar, and in words. Pure.

``[====>>..x]``: done ``=``, in progress ``>``, still to do ``.``, cancelled ``-``, failed ``x``. If only one of nine
hundred failed, it has a place in the bar.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from p2p.cli.output.cluster import span
from p2p.cli.output.shapes import number, table, whole

MARKS = {"completed": "=", "running": ">", "pending": ".", "cancelled": "-", "failed": "x"}
CELLS = 10


@dataclass(frozen=True, slots=True)
class Members:
    """How many members of an array are in each of the states of `MARKS`, and how long it takes yet."""

    counts: Mapping[str, int]
    size: int
    seconds_left: float | None = None

    def cells(self, room: int) -> list[tuple[str, int]]:
        """The states in order, each with its share of `room` places."""
        there = {state: n for state, n in self.counts.items() if n}
        shares = {state: max(n * room // max(self.size, 1), 1) for state, n in there.items()}
        while shares and sum(shares.values()) != room:
            step = 1 if sum(shares.values()) < room else -1
            # The one that is furthest from its true share gives, or gets.
            most = max(shares, key=lambda state: step * (there[state] * room / self.size - shares[state]))
            if step < 0 and shares[most] == 1:
                most = max(shares, key=lambda state: shares[state])
            shares[most] += step
        return [(state, shares[state]) for state in MARKS if state in shares]

    def bar(self, room: int = CELLS) -> str:
        return f"[{''.join(MARKS[state] * n for state, n in self.cells(room - 2))}]"

    def in_words(self, room: int = 1_000) -> str:
        """``312 of 900 done, 4 failed, 30 running, 2 h left``, or as much of it as there is room for."""
        parts = [f"{self.counts['completed']} of {self.size} done"]
        parts += [f"{n} {state}" for state in ("failed", "running", "cancelled") if (n := self.counts[state])]
        parts += [time_left(self.seconds_left)] if self.seconds_left else []
        while len(parts) > 1 and len(", ".join(parts)) > room:
            parts.pop()
        return ", ".join(parts)


def members(record: Mapping[str, Any]) -> Members | None:
    """Of the record of an array; None if it is a job."""
    if "counts" not in record:
        return None
    by = table(record["counts"])
    n = {state: whole(by.get(state)) for state in (*MARKS, "claimed", "waiting")}
    counts = {
        "completed": n["completed"],
        "running": n["running"] + n["claimed"],
        "pending": n["pending"] + n["waiting"] + whole(record.get("to_come")),
        "cancelled": n["cancelled"],
        "failed": n["failed"],
    }
    return Members(counts, whole(record.get("count")), number(record.get("seconds_left")))


def name_of(record: Mapping[str, Any]) -> str:
    """The name of a job; in that of an array its indexes stand for each member's own."""
    return str(record.get("name") or "").replace("{array_index}", str(record.get("array")))


def time_left(seconds: float) -> str:
    """``12 min left``."""
    return f"{span(seconds) if seconds >= 10 else f'{seconds:.0f} s'} left"
