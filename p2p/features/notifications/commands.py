"""``notify``: a user's e-mail address, and the delivery of the user's notifications."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import urlencode

import typer

from coordination.wording import clock, plain
from p2p.cli.call import CommandResult, Invocation, command, flag, option
from p2p.cli.output.jobs import delivery
from p2p.cli.output.terminal import Table
from p2p.system.errors import Usage

app = typer.Typer()


@command(app, "notify")
def notify(
    call: Invocation,
    email: Annotated[str | None, option("--email", "ADDRESS", "Address to store for your notifications.")] = None,
    no_email: Annotated[bool, flag("--no-email", "Delete the stored address.")] = False,
    user: Annotated[str | None, option("--user", "NAME", "User to act for, as an admin (default: you).")] = None,
) -> CommandResult:
    """Show or set where your notifications go, and list their delivery.

    `p2pctl submit --notify end` requests a notification. The 20 newest are listed.
    """
    if email is not None and no_email:
        raise Usage("--email: cannot be combined with --no-email")
    whose = {} if user is None else {"user": user}
    if email is not None or no_email:
        response = call.client().post("/notifications/address", {"email": email, **whose})
    else:
        response = call.client().read("/notifications" + f"?{urlencode(whose)}" * bool(whose))
    change = " (saved)" if email else " (the stored address was deleted)" if no_email else ""
    lines: list[str | Table] = [
        plain(f"user:     {response['user'] or '-'}"),
        plain(f"e-mail:   {response['email'] or '-'}{change}"),
        plain(f"sent by:  {', '.join(response['destinations']) or 'nothing'}"),
        *(plain(f"warning:  {problem}") for problem in response["problems"]),
    ]
    if rows := [
        [clock(notification["at"]), notification["job"], notification["event"], delivery(notification)]
        for notification in response["notifications"]
    ]:
        lines += ["", Table(("WHEN", "JOB", "EVENT", "DELIVERY"), rows, wide=("DELIVERY",))]
    return CommandResult(response, lines)
