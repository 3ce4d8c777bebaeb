"""``alerts``: lists active alerts, and raises and clears manual ones."""

from __future__ import annotations

from typing import Annotated

import typer

from p2p.cli.call import CommandResult, Invocation, argument, command, listing, option
from p2p.cli.job_numbers import numbering
from p2p.cli.output import queue as show_queue

app = typer.Typer(help="List, raise and clear alerts.")
Name = Annotated[str, argument("NAME", "Name of the alert.")]


@listing(app)
def alerts(call: Invocation) -> CommandResult:
    """List the active alerts of all nodes. Use `raise` and `clear` for manual alerts."""
    client = call.client()
    response, numbered = client.get("/alerts"), numbering(client.get)
    return CommandResult(response, [numbered(str(line)) for line in show_queue.alerts(response)])


@command(app, "raise")
def raise_alert(
    call: Invocation,
    name: Name,
    message: Annotated[str, argument("MESSAGE", "Text that describes the alert.")] = "",
    severity: Annotated[
        str, option("--severity", "SEVERITY", "Alert severity: info, warning or critical.")
    ] = "warning",
) -> CommandResult:
    """Raise a manual alert. Has no effect if the alert is already active."""
    response = call.client().post("/alerts", {"name": name, "message": message, "severity": severity})
    return CommandResult(response, ["raised" if response["raised"] else "the alert is already active"])


@command(app, "clear")
def clear(call: Invocation, name: Name) -> CommandResult:
    """Clear a manual alert."""
    response = call.client().post("/alerts/clear", {"name": name})
    return CommandResult(response, ["cleared" if response["cleared"] else "no such alert is active"])
