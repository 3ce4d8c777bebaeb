"""``daemons``: lists and controls the background loops of one node."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import quote

import typer

from p2p.cli.call import CommandResult, Invocation, argument, command, listing, warn
from p2p.cli.complete import a_daemon
from p2p.cli.output import queue as show_queue
from p2p.cli.output.terminal import plain

app = typer.Typer(help="List, restart, start and stop a node's background loops.")
Type = Annotated[str, argument("TYPE", "Name of the loop, such as queue_populator.", a_daemon)]


@listing(app)
def daemons(call: Invocation) -> CommandResult:
    """List the background loops of the node at --url, with their state."""
    response = call.client().get("/daemons")
    return CommandResult(response, show_queue.daemons(response))


@command(app, "restart")
def restart(call: Invocation, type: Type) -> CommandResult:
    """Restart a background loop of the node at --url. For queue_populator, the node reads its jobs.yaml again."""
    return _control(call, type, "restart")


@command(app, "start")
def start(call: Invocation, type: Type) -> CommandResult:
    """Start a background loop of the node at --url."""
    return _control(call, type, "start")


@command(app, "stop")
def stop(call: Invocation, type: Type) -> CommandResult:
    """Stop a background loop of the node at --url."""
    return _control(call, type, "stop")


def _control(call: Invocation, type: str, verb: str) -> CommandResult:
    response = call.client().post(f"/daemons/{quote(type, safe='')}/{verb}", {})
    for warning in response.get("warnings", ()):
        warn(plain(warning))
    return CommandResult(response, [f"{response['daemon']} is {response['state']}"])
