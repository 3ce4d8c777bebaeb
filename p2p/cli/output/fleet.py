"""What ``p2pctl fleet`` prints about access to the cluster: the login, the use of TLS, and commands to try."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from p2p.deploy.addresses import tunnel_port
from p2p.deploy.inventory import DEFAULT_FILE, Inventory
from p2p.deploy.onhost.protocol import JsonObject

OVERRIDES = ("P2P_URL", "P2P_CONTEXT", "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE", "RINGRIFT_CLUSTER_AUTH_TOKEN", "P2P_TOKEN")


def tls_warning(inventory: Inventory, result: JsonObject) -> list[str]:
    """Warns if a node serves plain HTTP, and says how to switch."""
    if not any(row.get("speaks") == "http" for row in result["nodes"]):
        return []
    option = _inventory_option(inventory)
    because = " (`tls: false`)" if inventory.tls is False else ""
    first = "run" if inventory.tls else f"set `tls: true` in {inventory.path}, then run"
    switch = f"p2pctl fleet down --keep-jobs{option} && p2pctl fleet up{option}"
    return [
        f"warning: the cluster does not use TLS{because}, so its token and its jobs cross the network unencrypted",
        f"  to turn TLS on while jobs keep running, {first}: {switch}",
    ]


def login(result: JsonObject) -> list[str]:
    if result["context"] is None:
        return [f"warning: you were not logged in: {result['reason']}"]
    where = f"(context {result['context']})"
    if result["user"] is None:
        line = f"logged in with the cluster token {where}, because {result['reason']}"
    elif result["created"]:
        line = f"created the admin user {result['user']} and logged you in {where}"
    else:
        line = f"logged in as {result['user']}, role {result['role']} {where}"
    variables = " ".join(name for name in OVERRIDES if os.environ.get(name))
    return [line, *([f"  variables take precedence over the context; to use it: unset {variables}"] * bool(variables))]


def next_steps(inventory: Inventory, result: JsonObject) -> list[str]:
    """Commands to paste that show how to reach the cluster."""
    scheme = "https" if any(row.get("speaks") == "https" for row in result["nodes"]) else "http"
    port, urls = tunnel_port(inventory), result["login"]["urls"]
    tunnel_url = f"{scheme}://127.0.0.1:{port}"
    is_tunnel_needed = urls in ([], [tunnel_url]) and inventory.hosts[0].address != "127.0.0.1"
    url = next((url for url in urls if url != tunnel_url), tunnel_url)
    ca = inventory.tls_dir / "ca.pem" if scheme == "https" and inventory.tls is not False else None
    tunnel = f"  p2pctl fleet tunnel{_inventory_option(inventory)} --port {port}      # then {tunnel_url}/dashboard"
    commands = ["  p2pctl status"] if result["login"]["context"] else []
    if ca is not None or scheme == "http":  # otherwise only the user knows where the CA is on this machine
        commands.append(f"  curl{f' --cacert {_quoted(ca)}' if ca else ''} {url}/health")
    lines = [f"the cluster token is in {inventory.token_file}"]
    if ca is not None:
        lines.append(f"for the dashboard, import {ca} into your browser as a certificate authority")
    if is_tunnel_needed:
        return [
            *lines,
            "no node is reachable directly, so keep this running in another terminal:",
            tunnel,
            "then:",
            *commands,
        ]
    return [*lines, "from here:", *commands, tunnel]


def _inventory_option(inventory: Inventory) -> str:
    return "" if inventory.path == DEFAULT_FILE else f" --inventory {_quoted(inventory.path)}"


def _quoted(path: Path) -> str:
    return shlex.quote(str(path))
