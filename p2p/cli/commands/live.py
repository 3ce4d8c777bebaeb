"""``top`` and ``doctor``: their flags and help. `p2p.cli.top` and `p2p.cli.doctor` do the work."""

from __future__ import annotations

import os
import sys
from typing import Annotated

import typer

from p2p.cli.call import CommandResult, Invocation, command, flag, option
from p2p.cli.output import terminal
from p2p.cli.owner_options import Mine, User, as_query
from p2p.system.errors import Usage

app = typer.Typer()


@command(app, "doctor")
def doctor(
    call: Invocation,
    gpus: Annotated[
        bool, flag("--gpus", "Instead, check with a short job on each free GPU that CUDA sees it.")
    ] = False,
) -> CommandResult:
    """Diagnose problems in the cluster and suggest fixes.

    Queries one node about the cluster, then every node about itself. If no node responds, the local machine is
    checked. Takes at most about five seconds and changes nothing. Exits with 0 if there are at most warnings, with 1 if
    there is a problem or no node responds, and with 2 for invalid usage.

    --gpus takes up to a minute. CUDA must see exactly the GPU that each job was given, named by UUID and by index, and
    allocate memory on it. While confinement is on, a confined job checks this first. GPUs that are in use or unhealthy
    are reported as not checked.
    """
    from p2p.cli import doctor as examination
    from p2p.cli.doctor import show

    with show.progress(wanted=not call.as_json) as say:
        result = examination.examine_gpus(call, say) if gpus else examination.examine(call, os.environ, say=say)
    code = 0 if result["well"] else 1
    if not call.as_json and terminal.is_terminal(sys.stdout):
        show.in_colour(result, in_full=gpus)
        raise typer.Exit(code)
    return CommandResult(result, show.lines(result), code)


@command(app, "top")
def top(
    call: Invocation,
    once: Annotated[bool, flag("--once", "Print the current state once and exit.")] = False,
    interval: Annotated[
        float, option("--interval", "SECONDS", "Seconds between refreshes; longer if a refresh is slow.")
    ] = 2.0,
    user: User = None,
    mine: Mine = False,
) -> CommandResult:
    """Monitor nodes, GPUs and jobs live, like htop.

    Keys: q quits, Tab switches panes, the arrows or j and k select a row, Enter shows a job's history and logs or a
    node's GPUs, s sorts, f filters jobs, c cancels the selected job, p pauses, and ? lists all keys.

    If the node does not respond, the last data stays on screen with its age while other nodes are tried. In a pipe, or
    with --json, the current state is printed once.
    """
    if not 0.2 <= interval <= 3600:
        raise Usage(f"--interval: must be from 0.2 to 3600 seconds, not {interval:g}")
    from p2p.cli.top import run, snapshot

    owner = as_query(user, mine)
    if call.as_json:
        return CommandResult(snapshot(call.target(), owner))
    raise typer.Exit(run(call.target(), interval=interval, single=once, owner=owner))
