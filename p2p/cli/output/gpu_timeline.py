"""Draws a timeline of GPU allocations, with a row per GPU and a letter per job.

A capital letter means busy, and a lowercase one allocated but idle. Identical rows of one node are merged.
"""

from __future__ import annotations

import string
import time
from collections import Counter
from collections.abc import Mapping, Sequence

from coordination.http.endpoint import JsonObject
from coordination.wording import span
from p2p.cli.output.gpus import indexes, unasked
from p2p.cli.output.terminal import NOTHING, Table, plain

IDLE, ABSENT, OTHERS = "·", " ", "#="  # OTHERS marks jobs without a letter: busy, idle
IDLE_BELOW = 5  # per cent
LEAST_CELLS, MOST_CELLS = 24, 160


def timeline(data: JsonObject, columns: int) -> list[str | Table]:
    """The timeline and its legend."""
    if not data["gpus"]:
        return ["no GPU usage was recorded in this period", *unasked(data)]
    alike: dict[tuple[str, str], list[JsonObject]] = {}
    letters = _letters(data["gpus"])
    label = max(len(plain(gpu["node"])) for gpu in data["gpus"]) + 6
    cells = min(max(columns - label - 1, LEAST_CELLS), MOST_CELLS)
    for gpu in data["gpus"]:
        alike.setdefault((gpu["node"], _line(gpu, data, cells, letters)), []).append(gpu)
    lines = [
        f"{plain(node)} {indexes([gpu['index'] for gpu in gpus])}".ljust(label) + f" {drawn}".rstrip()
        for (node, drawn), gpus in alike.items()
    ]
    return [_axis(data, label, cells), *lines, "", *_legend(data["gpus"], letters), *unasked(data)]


def _letters(gpus: Sequence[JsonObject]) -> Mapping[str, str]:
    """Assign letters to the jobs with the most GPU hours."""
    had: Counter[str] = Counter()
    for gpu in gpus:
        for bar in gpu["bars"]:
            if bar["job"]:
                had[bar["job"]] += bar["hours"]
    return dict(zip([job for job, _ in had.most_common(26)], string.ascii_uppercase, strict=False))


def _line(gpu: JsonObject, data: JsonObject, cells: int, letters: Mapping[str, str]) -> str:
    wide = (data["until"] - data["since"]) / cells
    line, had = [ABSENT] * cells, [0.0] * cells

    def reach(began: float, ended: float) -> range:
        first, last = (int((at - data["since"]) / wide) for at in (began, max(ended - 1e-3, began)))
        return range(max(first, 0), min(last + 1, cells))

    for began, ended in gpu["present"]:
        for cell in reach(began, ended):
            line[cell] = IDLE
    for bar in gpu["bars"]:
        letter = letters.get(bar["job"], OTHERS[0])
        if bar["busy"] is not None and bar["busy"] < IDLE_BELOW:
            letter = letter.lower() if letter != OTHERS[0] else OTHERS[1]
        for cell in reach(bar["began"], bar["ended"]):
            start = data["since"] + cell * wide
            overlap = min(bar["ended"], start + wide) - max(bar["began"], start)
            if overlap > had[cell]:
                line[cell], had[cell] = letter, overlap
    return "".join(line)


def _axis(data: JsonObject, label: int, cells: int) -> str:
    """The time axis: start, middle and now."""
    form = "%H:%M" if data["until"] - data["since"] <= 86_400 else "%b %d %H:%M"
    first, middle = (
        time.strftime(form, time.localtime(at)) for at in (data["since"], (data["since"] + data["until"]) / 2)
    )
    left = first.ljust(cells // 2) + middle
    return " " * (label + 1) + left.ljust(cells - 3) + "now"


def _legend(gpus: Sequence[JsonObject], letters: Mapping[str, str]) -> list[str | Table]:
    jobs: dict[str, JsonObject] = {}
    for gpu in gpus:
        for bar in gpu["bars"]:
            if bar["job"] in letters:
                known = jobs.setdefault(bar["job"], {**bar, "hours": 0.0, "worked": 0.0, "known": 0.0})
                known["hours"] += bar["hours"]
                if bar["busy"] is not None:
                    known["worked"] += bar["hours"] * bar["busy"]
                    known["known"] += bar["hours"]
    rows = [
        [
            letter,
            job,
            jobs[job]["user"] or NOTHING,
            span(jobs[job]["hours"] * 3_600),
            f"{jobs[job]['worked'] / jobs[job]['known']:.0f}%" if jobs[job]["known"] else NOTHING,
            jobs[job]["name"] or jobs[job]["kind"] or NOTHING,
        ]
        for job, letter in letters.items()
    ]
    marks = f"small letters: held, but idle; {OTHERS[0]} and {OTHERS[1]}: other jobs, busy and idle; {IDLE} no job"
    table = Table(("", "JOB", "USER", "GPU TIME", "BUSY", "NAME"), rows, wide=("NAME",), spare=("USER",))
    return [*([table] if rows else []), marks]
