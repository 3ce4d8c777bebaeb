"""``gpus``: who has the GPUs, who had them, and how many hours."""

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
        typer.Option("--by", metavar="ORDER", help="held: the GPUs that are held longest come first; node: by node."),
    ] = "held",
    timeline: Annotated[bool, typer.Option("--timeline", help="Draws who had them over the last hours.")] = False,
    hours: Annotated[int, typer.Option("--hours", metavar="N", help="With --timeline: how many, up to 720.")] = 24,
    usage: Annotated[
        Literal["group", "kind", "user"] | None,
        typer.Option("--usage", metavar="OF", help="Adds up GPU hours by group, kind or user, allocated and busy."),
    ] = None,
    days: Annotated[int, typer.Option("--days", metavar="N", help="With --usage: of how many days, up to 30.")] = 7,
) -> Answer:
    """Shows who has the GPUs, and since when.

    GPUs of a node that the same job has share a line. Busy is what the GPU did in the last seconds: a job that has had
    eight of them for days at 0 % is worth a question to whoever submitted it.
    """
    client = call.client()
    if timeline and usage is not None:
        raise Usage("--usage: goes with no --timeline")
    if timeline:
        response = client.get(f"/gpus/timeline?hours={hours}")
        return Answer(response, draw_gpus.timeline(response, shutil.get_terminal_size().columns))
    if usage is not None:
        response = client.get(f"/gpus/hours?by={usage}&days={days}")
        return Answer(response, show_gpus.hours(response))
    response = client.get("/gpus")
    return Answer(response, show_gpus.held(response, time.time(), by_node=by == "node"))
