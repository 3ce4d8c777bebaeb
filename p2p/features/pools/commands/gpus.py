"""Formats what the machines of pools have cost."""

from __future__ import annotations

from typing import Any

from p2p.cli.output.gpus import JsonObject, Shown, period
from p2p.cli.output.terminal import NOTHING, Table, plain

FIGURES = ("cost", "node_hours", "gpu_hours")
HEAD = ("COST", "NODE HOURS", "GPU HOURS")


def costs(data: JsonObject) -> Shown:
    if not data["idle"]:
        return [f"no pool had a machine in {period(data)}"]
    table = _by_pool(data) if data["by"] == "pool" and not data["omitted"] else _by_owner(data)
    warnings = [plain(f"warning: {warning}") for warning in data["warnings"]]
    return [f"Cost of pools{'' if data['by'] == 'pool' else ' by ' + data['by']} in {period(data)}", table, *warnings]


def unavailable(error: Exception) -> Shown:
    return [plain(f"warning: the cost of pools is not shown: {error}")]


def _by_pool(data: JsonObject) -> Table:
    """A pool's figures include its idle time, which also has columns of its own."""
    used = {row["of"]: row for row in data["rows"]}
    lines = [(idle["pool"], _sum([idle, used.get(idle["pool"], {})]), idle) for idle in data["idle"]]
    lines.sort(key=lambda line: -line[1]["cost"])
    lines.append(("total", data["total"], _sum(data["idle"])))
    rows = [[name, *_figures(whole), *_figures(idle, ("cost", "gpu_hours"))] for name, whole, idle in lines]
    return Table(("POOL", *HEAD, "IDLE COST", "IDLE GPU HOURS"), rows)


def _by_owner(data: JsonObject) -> Table:
    lines = [(row["of"] or "not known", row) for row in data["rows"]]
    lines += [(f"({data['omitted']:,} more)", data["others"])] if data["omitted"] else []
    lines += [("(idle)", _sum(data["idle"])), ("total", data["total"])]
    more = ("user", "name") if data["by"] == "job" else ()
    rows = [[of, *_figures(row), *(row.get(name) or NOTHING for name in more)] for of, row in lines]
    return Table((data["by"].upper(), *HEAD, *map(str.upper, more)), rows, wide=("NAME",) if more else ())


def _sum(amounts: list[JsonObject]) -> dict[str, Any]:
    return {name: sum(amount.get(name, 0.0) for amount in amounts) for name in FIGURES}


def _figures(amount: JsonObject, names: tuple[str, ...] = FIGURES) -> list[str]:
    return [f"{amount[name]:,.2f}" for name in names]
