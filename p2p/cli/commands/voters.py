"""``voters list|add|remove``."""

from __future__ import annotations

from typing import Annotated

import typer

from p2p.cli.call import CommandResult, Invocation, argument, command, listing
from p2p.cli.complete import a_node
from p2p.cli.output import cluster as show

app = typer.Typer(help="List, add and remove voters, the nodes that replicate the queue and elect the leader.")
Node = Annotated[str, argument("NODE", "Id of the node.", a_node)]


@listing(app)
def voters(call: Invocation) -> CommandResult:
    """List the voters, which replicate the queue and elect the leader, and the learners, which only replicate it.

    The autopilot maintains `voter_target` voters. Changes made with `add` and `remove` are remembered and override it.
    """
    return list_them(call)


@command(app, "list")
def list_them(call: Invocation) -> CommandResult:
    """List the voters, which replicate the queue and elect the leader, and the learners, which only replicate it."""
    data = call.client().get("/admin/voters")
    return CommandResult(data, show.voters(data))


@command(app, "add")
def add(call: Invocation, node: Node) -> CommandResult:
    """Make a node a voter, which replicates the queue and elects the leader, and wait until it has caught up."""
    data = call.client().post("/admin/voters/add", {"node": node})
    return CommandResult(data, show.voters(data))


@command(app, "remove")
def remove(call: Invocation, node: Node) -> CommandResult:
    """Stop a node from voting in leader elections. The node stays in the cluster."""
    data = call.client().post("/admin/voters/remove", {"node": node})
    return CommandResult(data, show.voters(data))
