"""``voters list|add|remove``: their flags and help. The requests are in `orders`."""

from __future__ import annotations

from typing import Annotated

import typer

from p2p.cli import cluster_requests
from p2p.cli.call import Answer, Call, command, listing
from p2p.cli.complete import a_node
from p2p.cli.output import cluster as show

app = typer.Typer(help="Lists, adds and removes voters.")
Node = Annotated[str, typer.Argument(metavar="NODE", help="The node's id.", autocompletion=a_node)]


@listing(app)
def voters(call: Call) -> Answer:
    """Lists the voters and learners as the leader sees them; `add` and `remove` change who votes.

    The autopilot keeps as many as `voter_target` says; what is ordered here is remembered and goes before it.
    """
    return _list(call)


@command(app, "list")
def list_them(call: Call) -> Answer:
    """Lists the voters and learners as the leader sees them."""
    return _list(call)


def _list(call: Call) -> Answer:
    data = cluster_requests.voters(call.client())
    return Answer(data, show.voters(data))


@command(app, "add")
def add(call: Call, node: Node) -> Answer:
    """Makes a member a voter, and waits until it has caught up."""
    data = cluster_requests.add_voter(call.client(), node)
    return Answer(data, show.voters(data))


@command(app, "remove")
def remove(call: Call, node: Node) -> Answer:
    """Takes a node's vote away; it stays a member."""
    data = cluster_requests.remove_voter(call.client(), node)
    return Answer(data, show.voters(data))
