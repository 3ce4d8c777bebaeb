"""``leader``, ``transfer`` and ``recover``. The first is built in `cluster_requests`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from p2p.cli.call import CommandResult, Invocation, command, flag, option
from p2p.cli.commands import cluster_requests
from p2p.cli.output import cluster as show

app = typer.Typer()


@command(app, "leader")
def leader(call: Invocation) -> CommandResult:
    """Show the current leader, its term (election number) and when it was elected.

    Exits with 1 if there is no leader, and with 3 if the node does not respond.
    """
    data = cluster_requests.leader(call.client())
    return CommandResult(data, show.leader(data))


@command(app, "transfer")
def transfer(
    call: Invocation,
    to: Annotated[
        str | None,
        option(
            "--to",
            "NODE",
            "Node to make leader, one of `p2pctl cluster voters` (default: the leader's preferred successor).",
        ),
    ] = None,
) -> CommandResult:
    """Transfer leadership to another voter (a node that replicates the queue), and wait for the transfer."""
    data = call.client().post("/admin/leadership/transfer", {"to": to} if to else {})
    return CommandResult(data, [f"{data['leader']} leads term {data['term']}"])


@command(app, "recover", remote=False)
def recover(
    call: Invocation,
    data_dir: Annotated[Path, option("--data-dir", "DIR", "Data directory of the stopped node, data/<node-id>.")],
    node_id: Annotated[
        str | None, option("--node-id", "ID", "Expected node id, checked against the data directory.")
    ] = None,
    accepted: Annotated[
        bool, flag("--i-accept-data-loss", "Perform the recovery. Without this flag, only show what may be lost.")
    ] = False,
) -> CommandResult:
    """Create a new cluster from one surviving voter (queue replica) after permanent loss of quorum. May lose data.

    Run this on the voter's machine while its node is stopped. Without --i-accept-data-loss, the command reports what
    may be lost, changes nothing and exits with 1.
    """
    from p2p.cli.commands import recover  # imports SQLite and the queue, which would slow down other commands

    data = recover.recover(data_dir, node=node_id, accepted=accepted)
    return CommandResult(data, recover.lines(data), int(not data["done"]))
