"""``gpus``: the command of `p2p.cli.commands.gpus`, with the cost of pools added to ``--usage``."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Any, Literal

import typer

from p2p.cli.call import CommandResult, Invocation, JsonObject, command, option
from p2p.cli.client import CliClient
from p2p.cli.commands import gpus as core
from p2p.cli.output.gpus import Shown, period
from p2p.cli.output.terminal import NOTHING, Table, plain
from p2p.system.errors import CommandFailed

app = typer.Typer()

FIGURES = ("cost", "node_hours", "gpu_hours")
HEAD = ("COST", "NODE HOURS", "GPU HOURS")


def gpus(
    call: Invocation,
    by: core.Order = "held",
    timeline: core.Timeline = False,
    hours: core.Hours = 24,
    usage: Annotated[
        Literal["group", "kind", "user", "pool", "job"] | None,
        option(
            "--usage",
            "OF",
            "Sum allocated and busy GPU hours, and the cost of pools, by group, kind (job template) or user. "
            "With pool or job, show only the cost of pools.",
        ),
    ] = None,
    days: core.Days = 7,
    limit: Annotated[int, option("--limit", "N", "Maximum number of rows of costs for --usage, up to 10,000.")] = 50,
) -> CommandResult:
    with_costs = partial(_usage, by=usage, days=days, limit=limit) if usage else None
    return core.report(call, by, timeline, hours, with_costs)


gpus.__doc__ = core.gpus.__doc__
command(app, "gpus")(gpus)


def _usage(client: CliClient, by: str, days: int, limit: int) -> CommandResult:
    """The nodes report GPU hours even without a leader, so a failure to get the costs does not hide them."""
    path = f"/costs?by={by}&days={days}&limit={limit}"
    if by in ("pool", "job"):
        costs = client.get(path)
        return CommandResult(costs, cost_table(costs))
    hours = core.gpu_hours(client, by, days)
    try:
        costs = client.get(path)
    except CommandFailed as error:
        if error.status != 503:
            raise
        note = plain(f"warning: the cost of pools is not shown: {error}")
        return CommandResult({**hours.data, "costs": None}, [*hours.shown, note])
    table = ["", *cost_table(costs)] if costs["idle"] else []
    return CommandResult({**hours.data, "costs": costs}, [*hours.shown, *table])


def cost_table(data: JsonObject) -> Shown:
    if not data["idle"]:
        return [f"no pool had a machine in {period(data)}"]
    table = _by_pool(data) if data["by"] == "pool" and not data["omitted"] else _by_owner(data)
    warnings = [plain(f"warning: {warning}") for warning in data["warnings"]]
    return [f"Cost of pools{'' if data['by'] == 'pool' else ' by ' + data['by']} in {period(data)}", table, *warnings]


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
