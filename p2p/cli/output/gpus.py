"""Formats GPU allocations and GPU hours as lines and tables."""

from __future__ import annotations

from typing import Any

from coordination.http.endpoint import JsonObject
from coordination.wording import count, span
from p2p.cli.output.terminal import NOTHING, Table, plain

Shown = list[str | Table]
HEAD = ("NODE", "GPU", "FOR", "BUSY", "MEMORY", "USER", "JOB", "NAME", "GROUP", "MODEL")
SPARE = ("MODEL", "GROUP", "MEMORY", "USER")
SLIGHT_SHARE = 0.05  # of a GPU's memory: a desktop, or a monitoring agent
APART = 30.0  # per cent: a larger spread within a row is shown as a range


def held(data: JsonObject, now: float, *, by_node: bool) -> Shown:
    """A line of totals, then a row for each set of GPUs on a node that the same jobs hold."""
    if not data["gpus"]:
        return ["there is no GPU", *unasked(data)]
    alike: dict[Any, list[JsonObject]] = {}
    for gpu in data["gpus"]:
        alike.setdefault(_holders(gpu), []).append(gpu)
    lines = list(alike.values())
    if not by_node:
        lines.sort(key=lambda gpus: _since(gpus[0], now))
    rows = [row for gpus in lines for row in _rows(gpus, now)]
    return [totals(data["totals"]), Table(HEAD, rows, wide=("NAME", "MODEL"), spare=SPARE), *unasked(data)]


def totals(totals: JsonObject) -> str:
    """``12 of 16 GPUs are allocated, 3 are free, 1 is held by other programs``."""
    words = {
        "free": "free",
        "stranger": "held by other programs",
        "unhealthy": "unhealthy",
        "unknown": "unknown, because their nodes do not respond",
    }
    rest = [f"{totals[state]} {text}" for state, text in words.items() if totals.get(state) or state == "free"]
    return f"{totals['allocated']} of {count(totals['all'], 'GPU')} allocated; {', '.join(rest)}"


def unasked(data: JsonObject) -> list[str]:
    """Lines about the GPUs that are not shown."""
    silent = [f"did not respond: {', '.join(data['unreachable'])}"] if data.get("unreachable") else []
    return [plain(line) for line in (*silent, *(f"{node} {note}" for node, note in data.get("left_out", {}).items()))]


def indexes(numbers: list[int]) -> str:
    """``0-3,6``."""
    runs: list[list[int]] = []
    for number in sorted(numbers):
        if runs and number == runs[-1][-1] + 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)


def _holders(gpu: JsonObject) -> tuple[Any, ...]:
    """The key that groups GPUs into a row. A GPU with a fault or a foreign process gets its own row."""
    jobs = tuple((job["id"], job["attempt"]) for job in gpu["jobs"])
    return gpu["node"], gpu["model"], gpu["state"], jobs, gpu["uuid"] if gpu["why"] or _strangers(gpu) else ""


def _since(gpu: JsonObject, now: float) -> tuple[int, float, str]:
    """Sort key: allocated GPUs, longest first, then those held by other programs, unhealthy, unknown and free ones."""
    states = ("allocated", "stranger", "unhealthy", "unknown", "free")
    place = states.index(gpu["state"]) if gpu["state"] in states else len(states)
    return place, min((job["since"] or now for job in gpu["jobs"]), default=now), gpu["node"]


def _rows(gpus: list[JsonObject], now: float) -> list[list[str]]:
    """A row for each job that holds these GPUs, and for each fault or foreign process."""
    gpu = gpus[0]
    place = [gpu["node"], indexes([device["index"] for device in gpus])]
    figures = [_busy([device["utilization"] for device in gpus]), _memory(gpus)]
    rows = [
        [
            *place,
            span(max(now - job["since"], 0.0)) if job["since"] else NOTHING,
            *figures,
            job["user"] or NOTHING,
            job["id"],
            (job["name"] or job["kind"] or NOTHING) + (f" ({job['share']:g} of it)" if job["share"] < 1 else ""),
            job["group"] or NOTHING,
            gpu["model"],
        ]
        for job in gpu["jobs"]
    ]
    notes = [(NOTHING, "unhealthy", gpu["why"])] if gpu["why"] else []
    notes += [
        (process.get("user") or NOTHING, process.get("job") or "not a job", _stranger(process))
        for process in _strangers(gpu)
    ]
    notes = notes or ([] if rows else [(NOTHING, gpu["state"], NOTHING)])
    return rows + [[*place, NOTHING, *figures, *note, NOTHING, gpu["model"]] for note in notes]


def _strangers(gpu: JsonObject) -> list[JsonObject]:
    """The processes that keep jobs away, and the other foreign ones that use enough memory to affect a job."""
    slight, occupants = gpu["memory_mb"] * SLIGHT_SHARE, gpu["occupants"]
    others = [process for process in gpu["strangers"] if all(process["pid"] != other["pid"] for other in occupants)]
    return [
        *occupants,
        *(process for process in others if process["memory_mb"] is None or process["memory_mb"] > slight),
    ]


def _stranger(process: JsonObject) -> str:
    mb = process["memory_mb"]
    holds = "" if mb is None else f" holds {_gib(mb) if mb >= 1024 else f'{mb}M'}"
    if process["pid"] is None:
        return f"an unlisted program{holds}"
    not_given = "not given to it: " if process.get("job") else ""
    return f"{not_given}{process['name'] or 'a program'}, pid {process['pid']}{holds}"


def _busy(figures: list[float | None]) -> str:
    known = [figure for figure in figures if figure is not None]
    if not known:
        return NOTHING
    low, high = min(known), max(known)
    return f"{low:.0f}-{high:.0f}%" if high - low > APART else f"{sum(known) / len(known):.0f}%"


def _memory(gpus: list[JsonObject]) -> str:
    """The memory use of the fullest GPU, as ``48/80G``."""
    used = [gpu["used_mb"] for gpu in gpus if gpu["used_mb"] is not None]
    return f"{max(used) / 1024:.0f}/{_gib(gpus[0]['memory_mb'])}" if used else _gib(gpus[0]["memory_mb"])


def _gib(mb: float) -> str:
    return f"{mb / 1024:.0f}G"


def hours(data: JsonObject) -> Shown:
    """GPU hours by group, kind or user. Unallocated time comes last."""
    rows = [[row["of"] or "not known", _hours(row["allocated_hours"]), *_busy_hours(row)] for row in data["rows"]]
    allocated, there = sum(row["allocated_hours"] for row in data["rows"]), data["present_hours"]
    if not rows and not there:
        return ["no GPU usage was recorded in this period", *unasked(data)]
    rows.append(["(no job)", _hours(max(there - allocated, 0.0)), NOTHING, NOTHING])
    head = f"GPU hours by {data['by']} in {period(data)}"
    return [head, Table((data["by"].upper(), "ALLOCATED", "BUSY", "BUSY SHARE"), rows), *unasked(data)]


def period(data: JsonObject) -> str:
    days = (data["until"] - data["since"]) / 86_400
    return f"the last {'day' if days < 1.5 else f'{days:.0f} days'}"


def _busy_hours(row: JsonObject) -> tuple[str, str]:
    """Busy hours and their share. The measured share is extrapolated to time without measurements."""
    if not row["measured_hours"]:
        return NOTHING, NOTHING
    share = row["busy_hours"] / row["measured_hours"]
    return _hours(row["allocated_hours"] * share), f"{100 * share:.0f}%"


def _hours(hours: float) -> str:
    return f"{hours:,.1f}" if hours < 100 else f"{hours:,.0f}"
