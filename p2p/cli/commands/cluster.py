"""``status``, ``leader``, ``transfer``, ``recover``: their flags and help. The requests are in `orders`."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from p2p.cli import cluster_requests
from p2p.cli.call import Answer, Call, JsonObject, command
from p2p.cli.output import archive_status
from p2p.cli.output import cluster as show
from p2p.errors import CliError

app = typer.Typer()


@command(app, "status")
def status(call: Call) -> Answer:
    """Shows the nodes: role, state, lag.

    Needs no leader. LAG is how many journal entries a voter's copy lacks, JOBS how many run there.
    """
    client = call.client()
    data = cluster_requests.status(client)
    archive: JsonObject = {}
    if data["leader"] is not None:
        with suppress(CliError):  # an earlier release has no archive
            archive = client.get("/admin/archive")
    if line := archive_status.describe(archive):
        return Answer({**data, "archive": archive}, [*show.status(data), line])
    return Answer(data, show.status(data))


@command(app, "leader")
def leader(call: Call) -> Answer:
    """Says who leads, in which term, since when.

    Exits with 1 if nobody does, 3 if the node that was asked does not answer.
    """
    data = cluster_requests.leader(call.client())
    return Answer(data, show.leader(data))


@command(app, "transfer")
def transfer(
    call: Call,
    to: Annotated[
        str | None, typer.Option("--to", metavar="NODE", help="The voter that is to lead; else the next heir.")
    ] = None,
) -> Answer:
    """Hands the leadership over, and waits until it is done."""
    data = cluster_requests.transfer(call.client(), to)
    return Answer(data, show.transfer(data))


@command(app, "recover", remote=False)
def recover(
    call: Call,
    data_dir: Annotated[
        Path, typer.Option("--data-dir", metavar="DIR", help="The stopped node's data directory, data/<node-id>.")
    ],
    node_id: Annotated[
        str | None, typer.Option("--node-id", metavar="ID", help="Checked against the directory's.")
    ] = None,
    accepted: Annotated[
        bool, typer.Option("--i-accept-data-loss", help="Does it; without this flag it only looks.")
    ] = False,
) -> Answer:
    """Goes on alone after the majority was lost for good.

    Works on the data directory of a stopped node, on the machine itself, and makes a new cluster of that node alone.
    Without --i-accept-data-loss it says what may be lost, changes nothing and exits with 1.
    """
    from p2p.cli import recover  # imports SQLite and the queue, which would slow down the other orders

    data = recover.recover(data_dir, node=node_id, accepted=accepted)
    return Answer(data, recover.lines(data), int(not data["done"]))
