"""Summarizes an array's members as a bar and as text.

In ``[===-x...]``, ``=`` is completed, ``-`` cancelled, ``x`` failed and ``.`` not finished. A state with any members
gets at least one cell.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from coordination.jobs.received import AnyRecord
from coordination.wording import param_text, span
from p2p.cli.output.shapes import number, table, whole

MARKS = {"completed": "=", "cancelled": "-", "failed": "x", "running": ".", "pending": "."}
CELLS = 10
MOST_VALUES = 12  # that are shown for one name of a grid


@dataclass(frozen=True, slots=True)
class Members:
    """The number of array members in each state of `MARKS`, and the estimated time left."""

    counts: Mapping[str, int]
    size: int
    seconds_left: float | None = None
    stopped_early: int = 0  # of the completed members

    def cells(self, room: int) -> list[tuple[str, int]]:
        """Divide `room` cells among the states, in display order."""
        there = {state: n for state, n in self.counts.items() if n}
        shares = {state: max(n * room // max(self.size, 1), 1) for state, n in there.items()}
        while shares and sum(shares.values()) != room:
            step = 1 if sum(shares.values()) < room else -1
            # Adjust the state that is furthest from its exact share.
            most = max(shares, key=lambda state: step * (there[state] * room / self.size - shares[state]))
            if step < 0 and shares[most] == 1:
                most = max(shares, key=lambda state: shares[state])
            shares[most] += step
        return [(state, shares[state]) for state in MARKS if state in shares]

    def bar(self, room: int = CELLS) -> str:
        return f"[{''.join(MARKS[state] * n for state, n in self.cells(room - 2))}]"

    def in_words(self, room: int = 1_000) -> str:
        """``312 of 900 done, 4 failed, 30 running, 2 h left``, with parts dropped to fit `room` characters."""
        early = f" ({self.stopped_early} stopped early)" if self.stopped_early else ""
        parts = [f"{self.counts['completed']} of {self.size} done{early}"]
        parts += [f"{n} {state}" for state in ("failed", "running", "cancelled") if (n := self.counts[state])]
        parts += [time_left(self.seconds_left)] if self.seconds_left else []
        while len(parts) > 1 and len(", ".join(parts)) > room:
            parts.pop()
        return ", ".join(parts)


def members(record: AnyRecord) -> Members | None:
    """Summarize an array's record. None for a single job."""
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
    stopped = whole(record.get("stopped_early_count"))
    return Members(counts, whole(record.get("count")), number(record.get("seconds_left")), stopped)


def name_of(record: AnyRecord) -> str:
    """The name of a job. For an array, ``{array_index}`` is replaced by its index range."""
    return str(record.get("name") or "").replace("{array_index}", str(record.get("array")))


def title_of(record: AnyRecord) -> str:
    """A job's name, or else its kind and params. A user's job without params has no title, because it is better known
    by its command, which may be its own."""
    kind, params = record.get("kind", "command"), record.get("params")
    pairs = [f"{name}={param_text(value)}" for name, value in params.items()] if isinstance(params, dict) else []
    is_of_kind = kind != "command" and (pairs or record.get("recurring") or record.get("user") == "populator")
    return name_of(record) or (" ".join([str(kind), *pairs]) if is_of_kind else "")


def grid_of(record: AnyRecord) -> str:
    """``lr=1e-3,1e-2 bs=32,64``, with the samples and their seed. Empty unless the record is that of a grid."""
    grid = record.get("grid")
    if not grid:
        return ""
    if isinstance(grid, list):
        text = f"{len(grid):,} rows of {', '.join(grid[0])}"
    else:
        text = " ".join(f"{name}={axis if isinstance(axis, str) else _listed(axis)}" for name, axis in grid.items())
    return f"{text}; {record['samples']:,} samples with seed {record['seed']}" if "samples" in record else text


def _listed(values: list[str]) -> str:
    shown = [
        '"{}"'.format(value.replace('"', '""')) if "," in value or not value else value
        for value in values[:MOST_VALUES]
    ]
    return ",".join(shown) + (f",… ({len(values):,} values)" if len(values) > MOST_VALUES else "")


def without_time_left(record: AnyRecord) -> AnyRecord:
    """For a job or array with a silent node, whose estimate no longer holds."""
    if progress := record.get("how_far"):
        return record | {"how_far": {**progress, "seconds_left": None}}
    return record | {"seconds_left": None}


def time_left(seconds: float) -> str:
    """``12 min left``."""
    return f"{span(seconds) if seconds >= 10 else f'{seconds:.0f} s'} left"
