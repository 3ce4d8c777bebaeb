"""``whoami``: the identity that the cluster sees."""

from __future__ import annotations

import typer

from p2p.cli.access.users import expiry
from p2p.cli.call import CommandResult, Invocation, command

app = typer.Typer()

CREDENTIALS = {
    "token": "a user token",
    "cluster": "the cluster token",
    "job": "a job's credential",
    "local": "none, because the cluster has no token",
    "anonymous": "none; the node's own user can read only the status pages without a token",
}


@command(app, "whoami")
def whoami(call: Invocation) -> CommandResult:
    """Show your user name and role, and when your token expires."""
    client = call.client()
    response = client.get("/whoami")
    lines = [
        f"user:        {response['user'] or '-'}",
        f"role:        {response['role']}",
        f"credential:  {CREDENTIALS.get(response['via'], response['via'])}",
        *([f"expires:     {expiry(response['expires_at'])}"] if response["via"] == "token" else []),
        f"node:        {client.url}",
    ]
    return CommandResult(response, lines)
