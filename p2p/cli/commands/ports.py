"""``port-forward``: forwards a local port to a job."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from typing import Annotated
from urllib.parse import quote

import typer

from coordination.errors import Refused, not_owner
from p2p.cli.call import Call, JsonObject, command
from p2p.cli.client import Client, cli_error
from p2p.cli.commands.jobs import Id
from p2p.cli.ids import full_id
from p2p.cli.output import terminal
from p2p.cli.port_forward import HERE, Target, listen, serve
from p2p.cli.verify_login import whoami
from p2p.errors import CliError, Failed, Usage

app = typer.Typer()
PORTS = range(1, 1 << 16)
LOOK_SECONDS = 0.5
NOT_YET = (409, 503)  # the job has not started, or its node is unavailable


class NotYet(CliError):
    """The job does not listen on this port, or not yet."""


@command(app, "port-forward")
def port_forward(
    call: Call,
    id: Id,
    port: Annotated[
        str | None,
        typer.Argument(metavar="[[HERE:]PORT]", help="Port of the job, optionally preceded by a different local port."),
    ] = None,
    member: Annotated[
        int | None, typer.Option("--member", "--rank", metavar="N", help="Rank of the member, for a multi-node job.")
    ] = None,
) -> None:
    """Forward a local port to a port of a running job, such as TensorBoard, Jupyter or the Dask dashboard.

    Works through any node, even if the job's node accepts no incoming connections. The command waits until the job
    listens, and runs until Ctrl-C. PORT may be omitted if the job has only one. If the job restarts on another node,
    the forwarding follows it.
    """
    ours, theirs = _ports(port)
    client = call.client()
    id = full_id(client, id)
    _check_owner(client, id)
    path = f"/jobs/{quote(id, safe='')}/ports{f'?rank={member}' if member is not None else ''}"

    def now() -> Target:
        """The current target. A new attempt may listen on a different port."""
        told = client.get(path)
        is_same = any(one["port"] == found.port for one in told["ports"])
        return _target(told, found.port if is_same else theirs)

    with suppress(KeyboardInterrupt):
        found = _when_it_listens(client, id, path, theirs)
        with listen(ours, found.port) as listener:
            here = listener.getsockname()[1]
            if call.as_json:
                terminal.out(json.dumps({"url": f"http://{HERE}:{here}", **found._asdict()}))
            else:
                terminal.out(f"http://{HERE}:{here} is port {found.port} of job {id} on {found.node}, until Ctrl-C")
            serve(client, listener, now, terminal.err)


def _check_owner(client: Client, id: str) -> None:
    """Raises CliError now if the node would reject every connection."""
    me = whoami(client)
    if me.get("via") not in ("token", "job") or me["role"] == "admin":
        return
    if me["role"] == "viewer":
        detail = f"this needs the role member, and {me['user']} has the role viewer"
        raise cli_error(Refused(403, detail, field="Authorization"))
    if (owner := client.read(f"/jobs/{quote(id, safe='')}").get("user")) != me["user"]:
        raise cli_error(not_owner(f"job {id}", owner, field="id"))


def _when_it_listens(client: Client, id: str, path: str, port: int | None) -> Target:
    """Raises CliError, also if the job has finished."""
    is_said = False
    while True:
        try:
            return _target(client.get(path), port)
        except (NotYet, Failed) as error:
            later = isinstance(error, NotYet) or error.status in NOT_YET
            if not later or client.get(f"/jobs/{quote(id, safe='')}")["finished_at"] is not None:
                raise
            if not is_said:
                terminal.err(f"p2pctl: {error.sentence}; waiting")
                is_said = True
        time.sleep(LOOK_SECONDS)


def _ports(text: str | None) -> tuple[int | None, int | None]:
    """Parse ``[LOCAL:]PORT`` into the local port and the job's port. Raises Usage."""
    if text is None:
        return None, None
    ours, colon, theirs = text.rpartition(":")
    given = [ours, theirs] if colon else [theirs]
    if not all(word.isascii() and word.isdecimal() and len(word) < 6 and int(word) in PORTS for word in given):
        raise Usage(f"{text!r} is not a port: use 8888, or 9000:8888 for local port 9000")
    return (int(ours) if colon else None), int(theirs)


def _target(told: JsonObject, port: int | None) -> Target:
    """Raises NotYet if the job has no such port, and Usage if it has several and none is named."""
    ports = {one["port"]: one["command"] for one in told["ports"]}
    known = ", ".join(f"{number} ({command})" for number, command in ports.items())
    if port is None and len(ports) > 1:
        sentence = f"job {told['job']} listens on several ports: {known}"
        raise Usage(sentence, f"name one: p2pctl port-forward {told['job']} {min(ports)}")
    wanted: int | None = port or next(iter(ports), None)
    if wanted is None or wanted not in ports:
        what = f"port {port}{f', but on {known}' if ports else ''}" if port else "any port"
        raise NotYet(f"job {told['job']} does not listen on {what}")
    return Target(told["node"], told["job"], told["attempt"], wanted)
