"""``alerts``: lists standing alerts; raises and clears an operator's own."""

from __future__ import annotations

from typing import Annotated

import typer

from p2p.cli.call import Answer, Call, command, listing
from p2p.cli.output import queue as show_queue

app = typer.Typer(help="Lists, raises and clears alerts.")
Name = Annotated[str, typer.Argument(metavar="NAME", help="The alert's name.")]


@listing(app)
def alerts(call: Call) -> Answer:
    """Lists the alerts that stand, on whichever node; `raise` and `clear` are for an operator's own."""
    response = call.client().get("/alerts")
    return Answer(response, show_queue.alerts(response))


@command(app, "raise")
def raise_alert(
    call: Call,
    name: Name,
    message: Annotated[str, typer.Argument(metavar="MESSAGE", help="A sentence for those who read it.")] = "",
    severity: Annotated[
        str, typer.Option("--severity", metavar="SEVERITY", help="info, warning or critical.")
    ] = "warning",
) -> Answer:
    """Raises an alert; one that stands already is not raised again."""
    response = call.client().post("/alerts", {"name": name, "message": message, "severity": severity})
    return Answer(response, ["raised" if response["raised"] else "it stands already"])


@command(app, "clear")
def clear(call: Call, name: Name) -> Answer:
    """Clears an alert."""
    response = call.client().post("/alerts/clear", {"name": name})
    return Answer(response, ["cleared" if response["cleared"] else "no such alert stood"])
