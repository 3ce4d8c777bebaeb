"""``exec``: runs a command inside a running job."""

from __future__ import annotations

from typing import Annotated

import typer

from p2p.cli.call import Invocation, argument, command, flag, option
from p2p.cli.ids import full_id
from p2p.cli.jobs.selection import Id
from p2p.features.interactive.client import console, keyboard
from p2p.system.errors import Usage

app = typer.Typer()


@command(app, "exec")
def exec_in_job(
    call: Invocation,
    id: Id,
    argv: Annotated[list[str], argument("-- COMMAND...", "The program and its arguments.")],
    rank: Annotated[int | None, option("--rank", "N", "Rank, for a multi-node job.", min=0)] = None,
    terminal: Annotated[
        bool | None,
        flag(
            "--tty/--no-tty -t/-T",
            "Give the command a terminal (default: if standard input and output are one).",
            show_default=False,
        ),
    ] = None,
) -> None:
    """Run a command inside a running job, with its directory, variables, GPUs, limits and container.

    Works through any node, even if the job's node accepts no incoming connections. Standard input is passed on. The
    exit code is the command's, or 255 if the connection is lost. In a terminal, Enter followed by ~. disconnects. Only
    the job's owner and admins may enter it.
    """
    if call.as_json:
        raise Usage("--json: exec passes the command's output on unchanged")
    client = call.client()
    has_terminal = keyboard.is_terminal() if terminal is None else terminal
    raise typer.Exit(console.run(client, full_id(client, id, changes=True), argv, terminal=has_terminal, rank=rank))
