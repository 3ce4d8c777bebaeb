"""``dashboard``: opens the web dashboard with the current login."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Annotated

import typer

from p2p.cli.access.dashboard_relay import DashboardRelay
from p2p.cli.access.verify_login import whoami
from p2p.cli.call import Call, command
from p2p.cli.output import terminal
from p2p.cli.port_forward import HERE, listen

app = typer.Typer()


@command(app, "dashboard")
def dashboard(
    call: Call,
    port: Annotated[
        int | None, typer.Option("--port", min=1, max=65_535, help="Local port (default: any free port).")
    ] = None,
) -> None:
    """Print a link that opens the web dashboard, signed in as you.

    The command serves the dashboard on 127.0.0.1 until Ctrl-C. It verifies the nodes with the cluster's CA and adds
    your token, so the browser needs neither. Keep the link private, because it acts as you on this machine while the
    command runs. Without a token, the command prints the node's own URL and exits.
    """
    client = call.client()
    if whoami(client).get("via") == "local" or client.connection.token is None:
        _print_link(call, f"{client.url}/dashboard")
        return
    relay = DashboardRelay(client.connection)
    with suppress(KeyboardInterrupt), listen(port, 0) as listener:
        _print_link(call, f"http://{HERE}:{listener.getsockname()[1]}/dashboard#{relay.key}")
        terminal.err("open this link in your browser; it works until Ctrl-C")
        relay.serve(listener)


def _print_link(call: Call, url: str) -> None:
    terminal.out(json.dumps({"url": url}) if call.as_json else url)
