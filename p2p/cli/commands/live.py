"""``top`` and ``doctor``: their flags and help. `p2p.cli.top` and `p2p.cli.doctor` do the work."""

from __future__ import annotations

import os
import sys
from typing import Annotated

import typer

from p2p.cli.call import Answer, Call, command
from p2p.cli.output import terminal
from p2p.errors import Usage

app = typer.Typer()


@command(app, "doctor")
def doctor(call: Call) -> Answer:
    """Finds out what is wrong, and says how to mend it.

    Asks one node for the cluster, then every member for itself; where no node answers it looks at this machine. Takes
    about five seconds at most, changes nothing. Exits with 0 if all is well or there are warnings only, with 1 if
    something is wrong (that no node answers is), with 2 for a wrong command line.
    """
    from p2p.cli import doctor as examination
    from p2p.cli.doctor import show

    with show.progress(wanted=not call.as_json) as say:
        result = examination.examine(call.address(), call.token_file, os.environ, say=say)
    code = examination.exit_code(result)
    if not call.as_json and terminal.is_terminal(sys.stdout):
        show.in_colour(result)
        raise typer.Exit(code)
    return Answer(result, show.lines(result), code)


@command(app, "top")
def top(
    call: Call,
    once: Annotated[bool, typer.Option("--once", help="Prints one picture and ends.")] = False,
    interval: Annotated[
        float, typer.Option("--interval", metavar="SECONDS", help="Looks so often; less often if a look is slow.")
    ] = 2.0,
) -> Answer:
    """Watches nodes, GPUs and jobs live, like htop.

    Keys: q quits, tab changes the pane, arrows or j and k choose a row, enter looks at a job's story and logs (or a
    node's GPUs), s sorts, f chooses which jobs, c cancels the chosen one, p pauses, ? has the rest. If the node does
    not answer, the last picture stays, with its age, and other nodes are asked. Into a pipe, and with --json, it prints
    one picture.
    """
    if not 0.2 <= interval <= 3600:
        raise Usage(f"--interval: must be from 0.2 to 3600 seconds, not {interval:g}")
    from p2p.cli.top import run, snapshot

    if call.as_json:
        return Answer(snapshot(call.address(), call.token()))
    raise typer.Exit(run(call.address(), call.token(), interval=interval, single=once))
