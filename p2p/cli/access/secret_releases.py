"""What ``secrets`` and ``pools add`` show and ask about the release of secrets to untrusted machines."""

from __future__ import annotations

import sys

import typer

from p2p.cli.call import JsonObject
from p2p.cli.client import CliClient
from p2p.cli.output import terminal

PATH = "/secret-releases"


def lines(releases: list[JsonObject]) -> list[str]:
    return [terminal.plain(f"released to {recipient(release)}: {subject(release)}") for release in releases]


def recipient(release: JsonObject) -> str:
    return f"the pool {release['pool']}" if release["pool"] else f"the node {release['node']}"


def subject(release: JsonObject) -> str:
    name, user = release["name"], release["user"]
    if name:
        return f"the secret {name} of {user}" if user else f"the shared secret {name}"
    return f"all present and future {f'secrets of {user}' if user else 'shared secrets'} that are not trusted-only"


def offer(client: CliClient, pool: str) -> list[str]:
    """Asks the user who has added an untrusted pool, if there is a terminal. Returns what has been decided."""
    question = (
        f"The provider of {pool} can read the secrets of the jobs that run there, including credentials in --env and "
        ".env. Release all your present and future secrets to this pool?"
    )
    can_ask = terminal.is_terminal(sys.stdin) and terminal.is_terminal(sys.stderr)
    if can_ask and typer.confirm(question, default=False, err=True):
        return lines([client.post(PATH, {"pool": pool})])
    return [f"jobs with secrets stay off {pool}; to release yours to it: p2pctl jobs secrets release --pool {pool}"]
