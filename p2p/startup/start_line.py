"""The shell command that restarts this node. Other nodes include it in the alert about this node's death."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

TOKEN, TOKEN_FILE = "RINGRIFT_CLUSTER_AUTH_TOKEN", "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE"
GPU_VARIABLES = ("CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER")  # they select the GPUs that a node offers
MOST_CHARACTERS = 1_000
FLEET_UP = "p2pctl fleet up"
FROM_INVENTORY = "where the fleet was installed from"
FLEET_HINT = f"on a fleet host, a supervisor starts the node; if not, run `{FLEET_UP} --limit HOST` {FROM_INVENTORY}"


def is_fleet_node(flags: Sequence[str] = (), folder: Path = Path()) -> bool:
    """Whether ``p2pctl fleet`` manages the node that runs in `folder` with these flags."""
    return os.access(folder / "fleet/run", os.F_OK) and not any(
        f.startswith(("--node-id", "--data-dir")) for f in flags
    )


def start_line(flags: Sequence[str], env: Mapping[str, str], folder: Path, python: Path) -> str:
    """``cd FOLDER && …/p2pctl node start FLAGS``, or `FLEET_UP` for a node of a fleet. Empty if systemd starts the
    node, if its token is only in its environment, or if the command is too long for a message."""
    if is_fleet_node(flags, folder):
        return FLEET_UP
    own_service = env.get("SYSTEMD_EXEC_PID") == str(os.getpid())
    p2pctl = python.parent / "p2pctl"
    if own_service or (TOKEN in env and TOKEN_FILE not in env) or not p2pctl.exists():
        return ""
    variables = "".join(f"{name}={shlex.quote(env[name])} " for name in (TOKEN_FILE, *GPU_VARIABLES) if name in env)
    line = f"cd {shlex.quote(str(folder))} && {variables}{shlex.join([str(p2pctl), 'node', 'start', *flags])}"
    return line if len(line) <= MOST_CHARACTERS and line.isprintable() else ""


def own_start_line() -> str:
    try:
        return start_line(sys.argv[1:], os.environ, Path.cwd(), Path(sys.executable))
    except OSError:
        return ""  # its folder has been deleted
