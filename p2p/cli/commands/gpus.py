"""``gpus``: current and past GPU allocations, and GPU hours."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from functools import partial
from typing import Annotated, Literal

import typer

from p2p.cli.call import CommandResult, Invocation, command, flag, option
from p2p.cli.client import CliClient
from p2p.cli.output import gpu_timeline as draw_gpus
from p2p.cli.output import gpus as show_gpus
from p2p.system.errors import Usage

app = typer.Typer()

Order = Annotated[
    Literal["held", "node"], option("--by", "ORDER", "Sort order: held (longest allocation first) or node.")
]
Timeline = Annotated[bool, flag("--timeline", "Draw a timeline of recent GPU allocations.")]
Hours = Annotated[int, option("--hours", "N", "Hours that --timeline covers, up to 720.")]
Days = Annotated[int, option("--days", "N", "Days that --usage covers, up to 30.")]
SumBy = Annotated[
    Literal["group", "kind", "user"] | None,
    option("--usage", "OF", "Sum allocated and busy GPU hours by group, kind or user."),
]


@command(app, "gpus")
def gpus(
    call: Invocation,
    by: Order = "held",
    timeline: Timeline = False,
    hours: Hours = 24,
    usage: SumBy = None,
    days: Days = 7,
) -> CommandResult:
    """Show which jobs hold the GPUs, and since when.

    The GPUs that one job holds on one node share a line. BUSY is the utilization over the last few seconds, which helps
    to find jobs that hold GPUs without using them.
    """
    return report(call, by, timeline, hours, partial(gpu_hours, by=usage, days=days) if usage else None)


def report(
    call: Invocation, by: str, timeline: bool, hours: int, usage: Callable[[CliClient], CommandResult] | None
) -> CommandResult:
    """The command after its options are parsed. A feature that adds to ``--usage`` passes its own `usage`."""
    client = call.client()
    if timeline and usage is not None:
        raise Usage("--usage: cannot be combined with --timeline")
    if timeline:
        response = client.get(f"/gpus/timeline?hours={hours}")
        return CommandResult(response, draw_gpus.timeline(response, shutil.get_terminal_size().columns))
    if usage is not None:
        return usage(client)
    response = client.get("/gpus")
    return CommandResult(response, show_gpus.held(response, time.time(), by_node=by == "node"))


def gpu_hours(client: CliClient, by: str, days: int) -> CommandResult:
    response = client.get(f"/gpus/hours?by={by}&days={days}")
    return CommandResult(response, show_gpus.hours(response))
