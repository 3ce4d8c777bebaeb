"""``gpus``: current and past GPU allocations, GPU hours, and the cost of pools."""

from __future__ import annotations

import shutil
import time
from typing import Annotated, Literal

import typer

from p2p.cli.call import Answer, Call, command
from p2p.cli.client import Client
from p2p.cli.output import gpu_timeline as draw_gpus
from p2p.cli.output import gpus as show_gpus
from p2p.features.pools import cost_output as show_costs
from p2p.system.errors import Failed, Usage

app = typer.Typer()


@command(app, "gpus")
def gpus(
    call: Call,
    by: Annotated[
        Literal["held", "node"],
        typer.Option("--by", metavar="ORDER", help="Sort order: held (longest allocation first) or node."),
    ] = "held",
    timeline: Annotated[bool, typer.Option("--timeline", help="Draw a timeline of recent GPU allocations.")] = False,
    hours: Annotated[int, typer.Option("--hours", metavar="N", help="Hours that --timeline covers, up to 720.")] = 24,
    usage: Annotated[
        Literal["group", "kind", "user", "pool", "job"] | None,
        typer.Option(
            "--usage",
            metavar="OF",
            help="Sum allocated and busy GPU hours, and the cost of pools, by group, kind (job template) or user. "
            "With pool or job, show only the cost of pools.",
        ),
    ] = None,
    days: Annotated[int, typer.Option("--days", metavar="N", help="Days that --usage covers, up to 30.")] = 7,
    limit: Annotated[
        int, typer.Option("--limit", metavar="N", help="Maximum number of rows of costs for --usage, up to 10,000.")
    ] = 50,
) -> Answer:
    """Show which jobs hold the GPUs, and since when.

    The GPUs that one job holds on one node share a line. BUSY is the utilization over the last few seconds, which helps
    to find jobs that hold GPUs without using them.
    """
    client = call.client()
    if timeline and usage is not None:
        raise Usage("--usage: cannot be combined with --timeline")
    if timeline:
        response = client.get(f"/gpus/timeline?hours={hours}")
        return Answer(response, draw_gpus.timeline(response, shutil.get_terminal_size().columns))
    if usage is not None:
        return _usage(client, usage, days, limit)
    response = client.get("/gpus")
    return Answer(response, show_gpus.held(response, time.time(), by_node=by == "node"))


def _usage(client: Client, by: str, days: int, limit: int) -> Answer:
    """The nodes report GPU hours even without a leader, so a failure to get the costs does not hide them."""
    path = f"/costs?by={by}&days={days}&limit={limit}"
    if by in ("pool", "job"):
        costs = client.get(path)
        return Answer(costs, show_costs.costs(costs))
    hours = client.get(f"/gpus/hours?by={by}&days={days}")
    shown = show_gpus.hours(hours)
    try:
        costs = client.get(path)
    except Failed as error:
        if error.status not in (404, 503):
            raise
        note = [] if error.status == 404 else show_costs.unavailable(error)  # 404: a release without pools
        return Answer({**hours, "costs": None}, [*shown, *note])
    return Answer({**hours, "costs": costs}, [*shown, "", *show_costs.costs(costs)] if costs["idle"] else shown)
