"""``gpus``: current and past GPU allocations, and GPU hours."""

from __future__ import annotations

import shutil
import time
from typing import Annotated, Literal

import typer

from p2p.cli.call import Answer, Call, command
from p2p.cli.output import gpu_timeline as draw_gpus
from p2p.cli.output import gpus as show_gpus
from p2p.errors import Usage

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
        Literal["group", "kind", "user"] | None,
        typer.Option(
            "--usage", metavar="OF", help="Sum allocated and busy GPU hours by group, kind (job template) or user."
        ),
    ] = None,
    days: Annotated[int, typer.Option("--days", metavar="N", help="Days that --usage covers, up to 30.")] = 7,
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
        response = client.get(f"/gpus/hours?by={usage}&days={days}")
        return Answer(response, show_gpus.hours(response))
    response = client.get("/gpus")
    return Answer(response, show_gpus.held(response, time.time(), by_node=by == "node"))
