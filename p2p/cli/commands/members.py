"""``nodes``, ``nodes remove|removed|readmit``."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import quote

import typer

from coordination import removal
from coordination.wording import clock
from p2p.cli.call import CommandResult, Invocation, command, flag, listing
from p2p.cli.client import ask_until
from p2p.cli.commands.nodes import Node, drain
from p2p.cli.output import queue as show_queue
from p2p.cli.output.terminal import Table, plain

app = typer.Typer(help="List, remove and readmit nodes.")


@listing(app)
def nodes(call: Invocation) -> CommandResult:
    """List nodes with their resources, running jobs, availability and number of active alerts."""
    response = call.client().get("/nodes")
    return CommandResult(response, show_queue.nodes(response))


@command(app, "remove")
def remove(
    call: Invocation,
    node: Node,
    now: Annotated[
        bool, flag("--now", "Do not wait for a running node to hand over its jobs and files. May lose data.")
    ] = False,
) -> CommandResult:
    """Remove a node from the cluster and lock it out.

    A running node first hands over its vote, jobs and files, as with `p2pctl nodes drain --remove`. For a node that is
    down, the output names the files that were lost with it.

    A host that kept the cluster token is still an admin until you run `p2pctl cluster token rotate`.
    """
    client = call.client()
    row = client.get("/nodes")["nodes"].get(node)
    is_gone = row is None or removal.is_down(row)
    if is_gone or not now:
        drained = drain(call, node, remove=True, gone=is_gone)
        if is_gone or drained.code:
            return drained
    response = ask_until(lambda: client.post(f"/nodes/{quote(node, safe='')}/remove", {}), bool)
    unsafe = ["warning: it handed nothing over; for the files that only it had: p2pctl files missing"] if now else []
    done = [
        f"{node} is removed from the cluster and locked out, but still runs. To stop it:",
        f"  a host in a fleet's inventory: p2pctl fleet remove {node}",
        "  a machine that joined with an invite, on that machine: p2p-fleet/current/bin/p2pctl fleet leave",
        "  any other node, on its host: p2pctl node stop",
    ]
    return CommandResult(response, [*map(plain, done), *unsafe, *removal.lock_out_lines(response)])


@command(app, "removed")
def removed(call: Invocation) -> CommandResult:
    """List the nodes that are locked out.

    CERTIFICATE is `locked` if the node's latest certificate is rejected too, whatever id it claims. Otherwise only the
    id is rejected: the certificate is `shared` with another node, or `unknown`, or the cluster has no CA of its own.
    """
    response = call.client().get("/admin/removed-nodes")
    rows = [
        [node, clock(row["removed_at"]), row["by"] or "-", row["certificate"] or "-"]
        for node, row in sorted(response["removed"].items())
    ]
    return CommandResult(
        response, [Table(("NODE", "REMOVED", "BY", "CERTIFICATE"), rows) if rows else "no node is locked out"]
    )


@command(app, "readmit")
def readmit(
    call: Invocation,
    node: Node,
    new_certificate: Annotated[
        bool, flag("--new-certificate", "Keep the old certificate locked out. Use it for another machine.")
    ] = False,
) -> CommandResult:
    """Let a removed node, or another machine with its id, join the cluster again.

    A node that was down learns of this from another node. If it has none to ask, stop it, delete access.json in its
    data directory, and start it again.
    """
    response = call.client().post(f"/nodes/{quote(node, safe='')}/readmit", {"new_certificate": new_certificate})
    done = f"{node} may join again" + (", but not with its old certificate" if new_certificate else "")
    if response.get("needs_invite"):
        done = f"{node} may join again, but its credential has ended; for a new one: p2pctl fleet invite {node}"
    return CommandResult(
        response, [plain(done if response["was_removed"] else f"{node} was not removed; nothing was changed")]
    )
