"""The ``p2pctl fleet`` commands for machines that join without SSH. They use the API, and `fleet` registers them."""

from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

import typer

from config import documents
from coordination.wording import clock
from p2p.cli import transfers
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, listing, option
from p2p.cli.fleet.output import KEPT, linked_folders, remaining_profile
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table
from p2p.deploy import inventory as inventories
from p2p.deploy import invite as invitation
from p2p.deploy import join, package
from p2p.deploy.onhost.protocol import OrderError
from p2p.system import units
from p2p.system.errors import CommandFailed, Usage

app = typer.Typer(help="List and revoke the invites for new machines.")

LONGEST_SECONDS = 7 * 86_400
Name = Annotated[str, argument("NAME", "Name of the node.")]


def invite(
    call: Invocation,
    name: Name,
    expires: Annotated[str, option("--expires", "TIME", "Lifetime of the invite, up to 7d.")] = "1h",
    keys: Annotated[
        list[str] | None,
        option("--set", "KEY=VALUE", "Host key as in the inventory, such as advertise=HOST:PORT. Repeatable."),
    ] = None,
    package_: Annotated[
        str | None, option("--package", "WHAT", "Wheel or checkout to install (default: the running p2pctl).")
    ] = None,
    file: Annotated[Path | None, option("--inventory", "FILE", "File with the hosts' defaults and settings.")] = None,
    trusted: Annotated[
        bool | None,
        flag("--trusted/--untrusted", "Whether the machine gets the cluster token, or only a worker's credential."),
    ] = None,
) -> CommandResult:
    """Print a command that makes a machine a node, without SSH. The command works once, and must be kept secret.

    The machine needs curl, Python 3.11 or newer, and access to a node's port, also from behind NAT. It is untrusted by
    default if the cluster confines its members' jobs. On the machine of an existing node, the command upgrades that
    node, which stays trusted or untrusted.
    """
    seconds = units.time_of("expires", expires)
    if not seconds or not 0 < seconds <= LONGEST_SECONDS:
        raise Usage("--expires: must be greater than 0 and at most 7d")
    what = package.find(package_)
    if what.requirement is not None:
        raise Usage("--package: an invite needs a wheel or a checkout")
    inventory, plan = inventories.load_with(inventories.find(file), name, _host_keys(keys or []))
    client = call.client()
    listed, nodes = client.get("/invites"), client.get("/nodes")["nodes"]
    ca = invitation.issuer(inventory, listed)
    trusted = _is_trusted(call, plan.node_id, trusted, listed, nodes)
    versions = {row["version"] for row in nodes.values() if row["state"] == "alive" and row["version"]}
    wheel = what.wheel()
    with transfers.sending(client) as sender, tempfile.TemporaryDirectory() as folder:
        shutil.copy(wheel, folder)  # a tree of a single file has no path to download it by
        tree = sender.send(Path(folder)).tree
    body = {"node": plan.node_id, "expires_seconds": seconds, "root": tree.root, "size": tree.size}
    body |= invitation.contents(
        inventory, plan, ca, peers=invitation.peers_among(nodes), release=what.release, wheel=wheel, trusted=trusted
    )
    issued = client.post("/invites", {**body, "trusted": trusted})
    if what.version not in versions:
        terminal.err(f"warning: this installs {what.version}, and the cluster runs {', '.join(sorted(versions))}")
    for note in [*([] if trusted else invitation.untrusted_notes(inventory, plan)), *_notes(issued)]:
        terminal.err(terminal.plain(note))
    line = invitation.line(issued, plan, ca)
    return CommandResult({**issued, "release": what.release, "command": line}, [line])


def leave(
    call: Invocation,
    force: Annotated[bool, flag("--force", "Proceed even if the node has not left. May lose files.")] = False,
) -> CommandResult:
    """Stop this machine's node and jobs, and delete its credentials and its copy of the queue.

    Run it on a machine that joined with an invite, as p2p-fleet/current/bin/p2pctl, after `p2pctl nodes remove`.
    Stored files, job folders and logs are kept, and the output has the command that deletes them.
    """
    folder = Path(sys.prefix).resolve().parent.parent  # the environment is DIR/releases/NAME
    try:
        left = join.leave(folder, force=force)
    except OrderError as error:
        raise CommandFailed(error.sentence, error.hint) from None
    lines = [f"{left['node']}: stopped; deleted the token, the key and the queue"]
    lines += remaining_profile(left["node"], left)
    if left["command"]:
        lines += [
            f"{KEPT}. If `p2pctl files missing` on an admin's machine lists nothing, delete them:",
            f"  {left['command']}",
        ]
    return CommandResult({**left, "dir": str(folder)}, [*lines, *linked_folders(left["node"], left)])


@listing(app)
def invites(call: Invocation) -> CommandResult:
    """List and revoke the invites for new machines."""
    response = call.client().get("/invites")
    rows = [
        (
            row["node"],
            row["state"],
            row["by"] or "-",
            clock(row["expires_at"]),
            row["used_from"] or "-",
            "yes" if row["trusted"] else "no",
        )
        for row in response["invites"]
    ]
    table = Table(("NODE", "STATE", "BY", "EXPIRES", "USED FROM", "TRUSTED"), rows)
    return CommandResult(
        response, [table if rows else "there are no invites; create one with: p2pctl fleet invite NAME"]
    )


@command(app, "revoke")
def revoke(call: Invocation, name: Name) -> CommandResult:
    """Revoke a node's unused invite."""
    if not name:
        raise Usage("NAME is empty")
    response = call.client().delete(f"/invites/{quote(name, safe='')}")
    return CommandResult(response, [f"the invite for {name} is revoked"])


def _is_trusted(call: Invocation, node: str, chosen: bool | None, listed: JsonObject, nodes: JsonObject) -> bool:
    """A member keeps its kind, so that an upgrade neither demotes a voter nor hands out the cluster token."""
    if chosen is not None or node in listed["untrusted_nodes"]:
        return bool(chosen)
    is_member = node in nodes and node not in call.client().get("/admin/removed-nodes")["removed"]
    return is_member or bool(listed["trusts_new_machines"])


def _notes(issued: JsonObject) -> list[str]:
    node, notes = issued["node"], []
    if issued["is_member"]:
        notes.append(f"{node} has joined, so the line works only on its machine, where it upgrades and restarts it")
    if issued["was_removed"]:
        notes.append(f"{node} was removed; the line readmits it with new credentials")
    until = clock(issued["expires_at"])
    if issued["trusted"]:
        return [*notes, f"Run this line on {node}. It works once, until {until}, and reveals the cluster token:"]
    notes.append(f"{node} will be an untrusted node, which only runs jobs; --trusted gives it the cluster token")
    return [*notes, f"Run this line on {node}. It works once, until {until}, and reveals a worker's credential:"]


def _host_keys(pairs: list[str]) -> dict[str, Any]:
    keys = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals:
            raise Usage(f"--set: {pair!r} is not KEY=VALUE")
        try:
            # An IPv6 address looks like a list.
            keys[key] = value if key == "advertise" else documents.parse_standard(value)
        except documents.Unreadable:
            raise Usage(f"--set: the value of {key} is not valid YAML") from None
    return keys
