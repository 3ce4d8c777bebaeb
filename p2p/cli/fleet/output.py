"""What ``p2pctl fleet`` prints about access to the cluster: the login, open and removed hosts, and next steps."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from coordination import confinement_gaps
from coordination.wording import plain
from p2p.deploy.addresses import tunnel_port
from p2p.deploy.inventory import Inventory, find
from p2p.deploy.onhost.protocol import JsonObject

OVERRIDES = ("P2P_URL", "P2P_CONTEXT", "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE", "RINGRIFT_CLUSTER_AUTH_TOKEN", "P2P_TOKEN")
KEPT = "users' stored files, job folders and logs were kept"


def open_hosts(inventory: Inventory, result: JsonObject, *, tried_sudo: bool = False) -> list[str]:
    """Names the hosts on which a job can leave its confinement, and says how to close each."""
    option = _inventory_option(inventory)
    found = result.get("open_hosts", {})
    lines = [confinement_gaps.open_notice(list(found))] if found else []
    busy = {row["host"] for row in result["nodes"] if row.get("jobs")}
    hosts_by_command: dict[str, list[str]] = {}
    for name, remedy in found.items():
        restart = f"p2pctl fleet restart --limit {name}{option}"
        if name in busy:
            restart = (
                f"p2pctl nodes drain {remedy['node']} --wait && {restart} && p2pctl nodes undrain {remedy['node']}"
            )
        if remedy["obstacle"]:
            lines.append(f"  {name}: {remedy['obstacle']}")
        elif remedy["attaches"]:
            lines.append(f"  {name}: its AppArmor profile applies after a restart without running jobs: {restart}")
        else:
            hosts_by_command.setdefault(remedy["command"], []).append(name)
    if hosts_by_command and not tried_sudo:
        lines.append(
            f"  to close Ubuntu hosts with an AppArmor profile, using sudo: p2pctl fleet up --apparmor{option}"
        )
    for command, names in hosts_by_command.items():
        lines.append(
            f"  to install the profile by hand, run this on {', '.join(names)}, and then p2pctl fleet restart{option}:"
        )
        lines.append(f"    {command}")
    if found:
        lines.append(f"  {confinement_gaps.ACCEPT} (see {confinement_gaps.PAGE})")
    for name, error in result.get("unchecked_hosts", {}).items():
        lines.append(f"warning: it is not known whether a job can leave its confinement on {name} ({error})")
    return [plain(line) for line in lines]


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


def removal(result: JsonObject) -> list[str]:
    """Says which access the removed hosts have lost, and which they keep."""
    kept, locked = result["not_erased"], result["locked_out"]
    erased = ", ".join(name for name in result["removed"] if name not in kept)
    unlocked = ", ".join(name for name in result["removed"] if name not in locked)
    lines = [f"locked out: {', '.join(locked)}"] if locked else []
    if erased:
        lines.append(f"{erased}: deleted the token, the key and the queue")
    if unlocked:
        lines.append(f"warning: {unlocked}: not locked out, because the node is unknown")
    for name, reason in sorted(kept.items()):
        lines.append(f"warning: {name} still has the cluster token, its key and any copy of the queue: {reason}")
    if kept:
        lines.append("  anyone who reads that disk is an admin until you change the token: p2pctl cluster token rotate")
    for name, left in sorted(result["files"].items()):
        lines += remaining_profile(name, left)
    return lines


def remaining_profile(name: str, left: JsonObject) -> list[str]:
    if not left["profile_command"]:
        return []
    return [
        f"warning: {name} still has the node's AppArmor profile. To remove it, run there:",
        f"  {plain(left['profile_command'])}",
    ]


def user_files(inventory: Inventory, result: JsonObject, *, erase: bool) -> list[str]:
    """Says what remains of users' files on the removed hosts. `erase` is whether the user asked to delete them."""
    if not erase:
        names = ",".join(sorted(result["files"]))
        again = f"p2pctl fleet remove {names} --erase{_inventory_option(inventory)}"
        return [f"{names}: {KEPT}; to delete them: {again}"] if names else []
    why = "some could not be deleted" if result["erased_files"] else "the cluster may lack a copy of some"
    lines = [f"warning: {name}: {KEPT}" for name in sorted(result["not_erased"])]
    for name, left in sorted(result["files"].items()):
        if left["command"]:
            lines += [f"warning: {name}: {KEPT}, because {why}. To delete them, run there:", f"  {left['command']}"]
        else:
            lines.append(f"{name}: deleted the stored files, job folders and logs")
        lines += linked_folders(name, left)
    return lines


def linked_folders(name: str, left: JsonObject) -> list[str]:
    return [
        f"warning: {name}: its data folder links to {path}; check and delete that by hand" for path in left["linked"]
    ]


def next_steps(inventory: Inventory, result: JsonObject) -> list[str]:
    """Commands to paste that show how to reach the cluster."""
    port, urls = tunnel_port(inventory), result["login"]["urls"]
    tunnel_url = f"https://127.0.0.1:{port}"
    is_tunnel_needed = urls in ([], [tunnel_url]) and inventory.hosts[0].address != "127.0.0.1"
    url = next((url for url in urls if url != tunnel_url), tunnel_url)
    tunnel = f"  p2pctl fleet tunnel{_inventory_option(inventory)} --port {port}"
    commands = ["  p2pctl status", "  p2pctl cluster dashboard"]
    if not result["login"]["context"]:
        tunnel, commands = f"{tunnel}      # then http://127.0.0.1:{port}/dashboard", []
    if inventory.tls is not False and any(row.get("own_ca") for row in result["nodes"]):
        commands.append(f"  curl --cacert {_quoted(inventory.tls_dir / 'ca.pem')} {url}/health")
    else:
        commands.append(f"  curl {url.replace('https://', 'http://')}/health")
    lines = [f"the cluster token is in {inventory.token_file}"]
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
    return "" if inventory.path == find(None) else f" --inventory {_quoted(inventory.path)}"


def _quoted(path: Path) -> str:
    return shlex.quote(str(path))
