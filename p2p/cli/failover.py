"""Finds more nodes to fail over to, for commands that run for hours."""

from __future__ import annotations

import socket
from contextlib import suppress
from dataclasses import replace

from config.access import JOB_TOKEN_PREFIX
from coordination.errors import InvalidInput
from p2p.cli.client import Client
from p2p.system.errors import CliError


def add_other_nodes(client: Client) -> None:
    """The addresses that the nodes advertise are used only if the client reaches its node at one of them. Behind a
    tunnel or a proxy they may belong to unrelated machines, which must not be sent the token."""
    if (client.connection.target.token or "").startswith(JOB_TOKEN_PREFIX):
        return  # only the job's own node accepts it
    with suppress(CliError, InvalidInput, OSError):
        alive = [node["address"] for node in client.get("/nodes")["nodes"].values() if node["state"] == "alive"]
        current, known, target = client.connection.node, client.connection.nodes, client.connection.target
        others = [target.at(f"{current.scheme}://{address}") for address in alive if address]
        advertised = [other.nodes[0] for other in others if other.token == target.token]
        aliases = {current, replace(current, host=socket.gethostbyname(current.host))}
        if aliases.intersection(advertised):
            known.extend([node for node in advertised if node not in aliases and node not in known])
