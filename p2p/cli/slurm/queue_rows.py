"""Builds the rows of ``squeue`` and ``sinfo``, and applies formats such as ``%.18i %.2t %R``.

As in Slurm, array members that have not started share a row: ``57532399982986_[4-99]``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from coordination.jobs.indexes import parse
from p2p.cli.job_numbers import number_of
from p2p.cli.output import jobs as show_jobs

JsonObject = dict[str, Any]
JOBS = "%.22i %.9P %.12j %.8u %.2t %.10M %.6D %R"
LONG = "%.22i %.9P %.12j %.8u %.11T %.10M %.11l %.6D %R"
NODES = "%9P %.5a %.10l %.6D %.6t %N"
EACH_NODE = "%15N %.6D %9P %.6t"
STATES = {
    "pending": ("PD", "PENDING"), "waiting": ("PD", "PENDING"), "claimed": ("CF", "CONFIGURING"),
    "running": ("R", "RUNNING"), "completed": ("CD", "COMPLETED"), "failed": ("F", "FAILED"),
    "cancelled": ("CA", "CANCELLED"),
}  # fmt: skip
NOT_STARTED = ("pending", "waiting")
_FIELD = re.compile(r"%(\.?)([0-9]*)([A-Za-z])")
_JOB_HEADS = {
    "A": "JOBID", "b": "TRES_PER_NODE", "C": "CPUS", "D": "NODES", "F": "ARRAY_JOB_ID", "i": "JOBID", "j": "NAME",
    "K": "ARRAY_TASK_ID", "l": "TIME_LIMIT", "m": "MIN_MEMORY", "M": "TIME", "N": "NODELIST", "P": "PARTITION",
    "Q": "PRIORITY", "r": "REASON", "R": "NODELIST(REASON)", "t": "ST", "T": "STATE", "u": "USER", "Z": "WORK_DIR",
}  # fmt: skip
_NODE_HEADS = {"P": "PARTITION", "a": "AVAIL", "l": "TIMELIMIT", "D": "NODES", "t": "STATE", "N": "NODELIST"}


def states_of(text: str) -> set[str]:
    """Convert Slurm states such as ``R,PENDING`` to job states. Raises ValueError."""
    found: set[str] = set()
    for word in text.upper().split(","):
        names = set(STATES) if word == "ALL" else {state for state, names in STATES.items() if word in names}
        if not names:
            raise ValueError(f"{word[:20]!r} is not a state; use R, PD, CF, CD, F, CA or all")
        found |= names
    return found


def together(jobs: Iterable[JsonObject], arrays: Mapping[str, JsonObject]) -> list[JsonObject]:
    """Add each job's `number`, and merge the array members that have not started into one row. `arrays` has the arrays
    with such members, including members that have no record yet."""
    rows: list[JsonObject] = []
    waiting: dict[str, tuple[JsonObject, list[int]]] = {}
    for job in jobs:
        member = job.get("array") or {}
        if job["state"] in NOT_STARTED and member:
            waiting.setdefault(member["id"], (job, []))[1].append(member["index"])
        else:
            rows.append({**job, "number": number_of(job["id"])})
    for id in dict.fromkeys((*waiting, *(id for id, array in arrays.items() if array.get("to_come")))):
        one, made = waiting.get(id, (arrays.get(id), []))
        assert one is not None
        left = sorted({*made, *_to_come(arrays.get(id))})
        most = f"%{arrays[id]['at_once']}" if arrays.get(id, {}).get("at_once") else ""
        rows.append({**one, "state": "pending", "indexes": left, "number": f"{number_of(id)}_[{_ranges(left)}{most}]"})
    return rows


def _to_come(array: JsonObject | None) -> Iterable[int]:
    if not array or not array.get("to_come"):
        return ()
    indexes = parse(array["array"])
    return [index for span in indexes.spans for index in span][array["made"] :]


def _ranges(indexes: Sequence[int]) -> str:
    """``[1, 2, 3, 7]`` -> ``1-3,7``."""
    parts: list[list[int]] = []
    for index in indexes:
        if parts and index == parts[-1][1] + 1:
            parts[-1][1] = index
        else:
            parts.append([index, index])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in parts)


def lines(format: str, rows: Iterable[Mapping[str, str]], heads: Mapping[str, str], *, headed: bool) -> list[str]:
    """Format the rows and their heading. Ids are never truncated."""

    def shown(values: Mapping[str, str]) -> str:
        def cell(match: re.Match[str]) -> str:
            right, width, letter = match.groups()
            text = values.get(letter, "N/A")
            size = int(width or 0)
            if size and letter not in "AFi":
                text = text[:size]
            return text.rjust(size) if right else text.ljust(size)

        return _FIELD.sub(cell, format).rstrip()

    return [*([shown(heads)] if headed else []), *map(shown, rows)]


def jobs(format: str, rows: Iterable[JsonObject], now: float, *, headed: bool) -> list[str]:
    return lines(format, (_job(row, now) for row in rows), _JOB_HEADS, headed=headed)


def _job(row: JsonObject, now: float) -> dict[str, str]:
    asked, number = row.get("requires") or {}, str(row["number"])
    runs = row["state"] not in NOT_STARTED
    nodes = [str(one["worker"]) for one in row.get("members") or ()] or [str(row.get("worker") or "")]
    reason = "None" if runs else _reason(row)
    return {
        "A": number.partition("_")[0],
        "b": f"gres:gpu:{asked['gpus']}" if asked.get("gpus") else "N/A",
        "C": f"{asked.get('cpus', 1):g}",
        "D": str(row.get("nodes", 1)),
        "F": number.partition("_")[0],
        "i": number,
        "j": str(row.get("name") or row["kind"]),
        "K": number.partition("_")[2] or "N/A",
        "l": clock(row["timeout_seconds"]) if row.get("timeout_seconds") else "UNLIMITED",
        "m": f"{asked.get('memory_mb', 0)}M",
        "M": clock(show_jobs.taken(row, now)) if show_jobs.has_run(row) else "0:00",
        "N": ",".join(nodes) if runs else "",
        "P": str(row.get("group") or "default"),
        "Q": str(row.get("priority", "")),
        "r": reason,
        "R": ",".join(nodes) if runs else f"({reason})",
        "t": STATES[row["state"]][0],
        "T": STATES[row["state"]][1],
        "u": str(row.get("user") or "-"),
        "Z": str(row.get("cwd") or ""),
    }


def _reason(row: JsonObject) -> str:
    if row.get("unfinished_dependencies"):
        return "Dependency"
    return show_jobs.short_why({**row, "state": "pending"}) or "Resources"


def clock(seconds: float) -> str:
    """``4:05``, ``1:04:05``, ``2-01:04:05``."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}-{hours:02}:{minutes:02}:{rest:02}"
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"


def nodes(found: Mapping[str, JsonObject], *, each: bool, headed: bool) -> list[str]:
    """The lines of ``sinfo``, one per state or per node. There is one partition, as every group may use all nodes."""
    by_state: dict[str, list[str]] = {}
    for name, node in found.items():
        by_state.setdefault(node_state(node), []).append(name)
    same = {"P": "default*", "a": "up", "l": "infinite"}
    rows = [{**same, "D": str(len(names)), "t": state, "N": ",".join(names)} for state, names in by_state.items()]
    if each:
        rows = [{**same, "D": "1", "t": node_state(node), "N": name} for name, node in found.items()]
    return lines(EACH_NODE if each else NODES, rows, _NODE_HEADS, headed=headed)


def node_state(node: JsonObject) -> str:
    """The node's state in Slurm's terms. ``mix`` means that it has jobs and may have spare capacity."""
    if node["state"] not in ("alive", "suspect"):
        return "down"
    if node["state"] == "suspect":
        return "down*"
    if node.get("draining") or node.get("cordoned"):
        return "drng" if node.get("running_jobs") else "drain"
    return "mix" if node.get("running_jobs") else "idle"
