"""Starts a node on this machine for a user who has no cluster."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from config import contexts
from coordination.http import target
from p2p.cli.call import Invocation
from p2p.cli.client import CliClient
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.startup.import_path import isolated_command
from p2p.startup.start_line import is_fleet_node
from p2p.system import portable, state_folder
from p2p.system.errors import CliError, TargetUnreachable


def folder() -> Path:
    return state_folder.path() / "node"


def flags() -> list[str]:
    """The node's flags. Its id is fixed, because a laptop's host name may change."""
    port = target.LOCAL_URL.rpartition(":")[2]
    places = ["--data-dir", str(folder() / "data"), "--log-dir", str(folder() / "logs")]
    return ["--node-id", "local", "--port", port, "--no-populate", *places]


def connect(call: Invocation, connections: int = 1) -> CliClient:
    """The client of this command, with that many open connections. Starts the local node if no cluster is configured
    and no node is running."""
    client = call.client()
    if portable.LINUX and not _is_configured(call, client) and (folder().exists() or not _listens(client)):
        with state_folder.exclusive(folder()):  # also waits for a node that another command is starting
            if not _listens(client):
                _start()
    client.open_ahead(connections)
    client.check_listens()
    return client


def _is_configured(call: Invocation, client: CliClient) -> bool:
    """A token or an inventory also counts, because the default address may then be a tunnel that is down."""
    chosen = client.connection.target
    if call.url or os.environ.get("P2P_URL") or chosen.context or chosen.token or chosen.ca:
        return True
    inventories = (Path("config/hosts.yaml"), contexts.folder() / "fleet/hosts.yaml")
    return chosen.urls != (target.LOCAL_URL,) or is_fleet_node() or any(path.exists() for path in inventories)


def _listens(client: CliClient) -> bool:
    try:
        client.check_listens()
    except TargetUnreachable:
        return False
    return True


def _start() -> None:
    with terminal.busy("starting a node on this machine"):
        line = [*isolated_command("p2p.background"), *flags()]
        done = subprocess.run(line, cwd=folder(), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        reason = (done.stderr or done.stdout).strip().removeprefix("scripts/start: ").replace("\n", " ")
        raise CliError(f"no cluster is configured, and a local node did not start: {reason}")
    started = f"no cluster is configured, so a local node was started in {folder()}"
    say(f"{started} (to stop it: p2pctl node stop)")
    for printed in done.stdout.splitlines():
        if "CUDA_VISIBLE_DEVICES" in printed:  # the limit outlasts this command
            say(f"until it is stopped, {printed.strip()}")
