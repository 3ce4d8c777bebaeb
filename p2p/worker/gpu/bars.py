"""Turns a node's GPU usage record into timeline bars, and into hours by group, kind or user.

Bars shorter than 1/`CELLS` of the timeline are merged with their neighbours.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, Literal

from typing_extensions import TypedDict

from coordination.responses import At, says
from p2p.worker.gpu.record import HOUR_MS, GpuHourUse

CELLS = 240
By = Literal["group", "kind", "user"]
_HOURS: Final = ("allocated_hours", "busy_hours", "measured_hours")
_LABELS: Final = ("name", "kind", "group", "user")


class GpuBar(TypedDict):
    """A job's use of a GPU. Short jobs may be merged, and then only their common fields are set."""

    job: Annotated[str | None, says("null: several")]
    attempt: int
    jobs: Annotated[int, says("number of jobs merged into this bar")]
    name: str | None
    kind: str | None
    group: str | None
    user: str | None
    began: At
    ended: Annotated[float, says("unix seconds; for a running job, the time of the last record")]
    hours: Annotated[float, says("GPU hours; half a GPU for an hour is 0.5")]
    busy: Annotated[float | None, says("mean utilization, in percent of the allocated share; null if unknown")]


class LocalGpuPast(TypedDict):
    index: int
    uuid: str
    present: Annotated[list[list[float]], says("periods in which the node monitored the GPU, as pairs of unix seconds")]
    bars: Annotated[list[GpuBar], says("in chronological order; the GPU was idle between them")]


class HoursOf(TypedDict):
    """The GPU hours of one group, kind or user."""

    of: Annotated[str | None, says("the group, kind or user; null if unknown")]
    allocated_hours: float
    busy_hours: Annotated[float, says("GPU hours of actual utilization, within `measured_hours`")]
    measured_hours: Annotated[float, says("allocated hours for which the utilization is known")]


class Hours(TypedDict):
    present_hours: Annotated[float, says("total available GPU hours, allocated or not")]
    rows: Annotated[list[HoursOf], says("most allocated hours first")]


_Use = tuple[GpuBar, dict[str, float]]  # a bar, and its held, busy and measured milliseconds


def bars(pieces: Iterable[GpuHourUse], since_ms: int, now_ms: int) -> list[LocalGpuPast]:
    """For each GPU, when it was present and which jobs held it. `pieces` must be sorted by GPU and time."""
    cell = (now_ms - since_ms) / 1000 / CELLS
    gpus: dict[str, LocalGpuPast] = {}
    used: dict[str, list[_Use]] = {}
    for piece in pieces:
        gpu = gpus.setdefault(piece.gpu, {"uuid": piece.gpu, "index": piece.place, "present": [], "bars": []})
        gpu["index"] = piece.place
        if not piece.job:
            _there(gpu["present"], max(piece.began, since_ms) / 1000, piece.ended / 1000, cell)
        else:
            _add(used.setdefault(piece.gpu, []), _use(piece, since_ms), cell)
    for uuid, uses in used.items():
        for bar, ms in uses:
            bar["hours"] = round(ms["held"] / HOUR_MS, 3)
            bar["busy"] = round(100 * ms["busy"] / ms["measured"]) if ms["measured"] else None
            gpus[uuid]["bars"].append(bar)
    return sorted(gpus.values(), key=lambda gpu: (gpu["index"], gpu["uuid"]))


def _there(spans: list[list[float]], began: float, ended: float, cell: float) -> None:
    if spans and began - spans[-1][1] <= cell:
        spans[-1][1] = max(ended, spans[-1][1])
    else:
        spans.append([began, ended])


def _use(piece: GpuHourUse, since_ms: int) -> _Use:
    part = _part(piece, since_ms)
    bar: GpuBar = {
        "job": piece.job if piece.jobs == 1 else None,
        "attempt": piece.attempt,
        "jobs": piece.jobs,
        "name": piece.name or None,
        "kind": piece.kind or None,
        "group": piece.group or None,
        "user": piece.user or None,
        "began": max(piece.began, since_ms) / 1000,
        "ended": piece.ended / 1000,
        "busy": None,
        "hours": 0.0,
    }
    return bar, {"held": piece.held * part, "busy": piece.busy * part, "measured": piece.measured * part}


def _part(piece: GpuHourUse, since_ms: int) -> float:
    """The fraction of a piece that is after `since_ms`."""
    return min((piece.ended - since_ms) / max(piece.ended - piece.began, 1), 1.0)


def _add(found: list[_Use], use: _Use, cell: float) -> None:
    """Appends the bar, or merges it with an earlier one if they are of the same attempt or too short to see."""
    bar = use[0]
    for other, ms in reversed(found[-8:]):  # a GPU that is shared has several at a time
        if bar["job"] and (other["job"], other["attempt"]) == (bar["job"], bar["attempt"]):
            _unite((other, ms), use, jobs=0)
            return
    last = found[-1][0] if found else None
    if last is not None and bar["ended"] - last["began"] <= cell:
        _unite(found[-1], use, jobs=bar["jobs"])
        last["job"] = None
        for name in _LABELS:
            last[name] = last[name] if last[name] == bar[name] else None
    else:
        found.append(use)


def _unite(first: _Use, other: _Use, *, jobs: int) -> None:
    (bar, ms), (other_bar, other_ms) = first, other
    bar["ended"] = max(bar["ended"], other_bar["ended"])
    bar["jobs"] += jobs
    for name in ms:
        ms[name] += other_ms[name]


def hours(pieces: Iterable[GpuHourUse], by: str, since_ms: int) -> Hours:
    """GPU hours by group, kind or user."""
    rows, there = list[HoursOf](), 0.0
    for piece in pieces:
        part = _part(piece, since_ms) / HOUR_MS
        if piece.job:
            of, held, busy = getattr(piece, by) or None, piece.held * part, piece.busy * part
            rows.append(HoursOf(of=of, allocated_hours=held, busy_hours=busy, measured_hours=piece.measured * part))
        else:
            there += piece.held * part
    return together([{"present_hours": there, "rows": rows}])


def together(parts: Iterable[Hours]) -> Hours:
    """Sums several results of `hours`, with the largest rows first."""
    found: dict[str | None, HoursOf] = {}
    there = 0.0
    for part in parts:
        there += part["present_hours"]
        for row in part["rows"]:
            zero = HoursOf(of=row["of"], allocated_hours=0.0, busy_hours=0.0, measured_hours=0.0)
            total = found.setdefault(row["of"], zero)
            for name in _HOURS:
                total[name] += row[name]
    return {"present_hours": there, "rows": sorted(found.values(), key=lambda row: -row["allocated_hours"])}
