"""Turns a node's GPU usage record into timeline bars, and into hours by group, kind or user.

Bars shorter than 1/`CELLS` of the timeline are merged with their neighbours.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from p2p.worker.gpu.record import HOUR_MS, Piece

CELLS = 240
BY = ("group", "kind", "user")
_HOURS = ("allocated_hours", "busy_hours", "measured_hours")
_LABELS = ("name", "kind", "group", "user")


def bars(pieces: Iterable[Piece], since_ms: int, now_ms: int) -> list[dict[str, Any]]:
    """For each GPU, when it was present and which jobs held it. `pieces` must be sorted by GPU and time."""
    cell = (now_ms - since_ms) / 1000 / CELLS
    gpus: dict[str, dict[str, Any]] = {}
    for piece in pieces:
        gpu = gpus.setdefault(piece.gpu, {"uuid": piece.gpu, "index": piece.place, "present": [], "bars": []})
        gpu["index"] = piece.place
        if not piece.job:
            _there(gpu["present"], max(piece.began, since_ms) / 1000, piece.ended / 1000, cell)
        else:
            _add(gpu["bars"], _bar(piece, since_ms), cell)
    for gpu in gpus.values():
        for bar in gpu["bars"]:
            held, busy, measured = bar.pop("held"), bar.pop("busy_for"), bar.pop("measured")
            bar["busy"] = round(100 * busy / measured) if measured else None
            bar["hours"] = round(held / HOUR_MS, 3)
    return sorted(gpus.values(), key=lambda gpu: (gpu["index"], gpu["uuid"]))


def _there(spans: list[list[float]], began: float, ended: float, cell: float) -> None:
    if spans and began - spans[-1][1] <= cell:
        spans[-1][1] = max(ended, spans[-1][1])
    else:
        spans.append([began, ended])


def _bar(piece: Piece, since_ms: int) -> dict[str, Any]:
    began, ended = max(piece.began, since_ms) / 1000, piece.ended / 1000
    labels = {name: getattr(piece, name) or None for name in _LABELS}
    job = piece.job if piece.jobs == 1 else None
    part = _part(piece, since_ms)
    figures = {"held": piece.held * part, "busy_for": piece.busy * part, "measured": piece.measured * part}
    return {
        "job": job,
        "attempt": piece.attempt,
        "jobs": piece.jobs,
        **labels,
        "began": began,
        "ended": ended,
        **figures,
    }


def _part(piece: Piece, since_ms: int) -> float:
    """The fraction of a piece that is after `since_ms`."""
    return min((piece.ended - since_ms) / max(piece.ended - piece.began, 1), 1.0)


def _add(found: list[dict[str, Any]], bar: dict[str, Any], cell: float) -> None:
    """Appends the bar, or merges it with an earlier one if they are of the same attempt or too short to see."""
    for other in reversed(found[-8:]):  # a GPU that is shared has several at a time
        if bar["job"] and (other["job"], other["attempt"]) == (bar["job"], bar["attempt"]):
            _unite(other, bar, jobs=0)
            return
    last = found[-1] if found else None
    if last is not None and bar["ended"] - last["began"] <= cell:
        _unite(last, bar, jobs=bar["jobs"])
        last["job"] = None
        last |= {name: None for name in _LABELS if last[name] != bar[name]}
    else:
        found.append(bar)


def _unite(one: dict[str, Any], other: Mapping[str, Any], *, jobs: int) -> None:
    one["ended"] = max(one["ended"], other["ended"])
    one["jobs"] += jobs
    for name in ("held", "busy_for", "measured"):
        one[name] += other[name]


def hours(pieces: Iterable[Piece], by: str, since_ms: int) -> dict[str, Any]:
    """GPU hours by group, kind or user: ``{"present_hours", "rows"}``."""
    rows, there = [], 0.0
    for piece in pieces:
        part = _part(piece, since_ms) / HOUR_MS
        if piece.job:
            figures = (piece.held * part, piece.busy * part, piece.measured * part)
            rows.append({"of": getattr(piece, by) or None, **dict(zip(_HOURS, figures, strict=True))})
        else:
            there += piece.held * part
    return together([{"present_hours": there, "rows": rows}])


def together(parts: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Sums several results of `hours`, with the largest rows first."""
    found: dict[str | None, dict[str, float]] = {}
    there = 0.0
    for part in parts:
        there += part["present_hours"]
        for row in part["rows"]:
            total = found.setdefault(row["of"], dict.fromkeys(_HOURS, 0.0))
            for name in _HOURS:
                total[name] += row[name]
    rows = [{"of": of, **total} for of, total in found.items()]
    return {"present_hours": there, "rows": sorted(rows, key=lambda row: -row["allocated_hours"])}
