"""Writes the settings and credentials of a pool's node, in the layout that ``p2pctl fleet`` uses."""

from __future__ import annotations

import socket
import sys
from pathlib import Path
from typing import Any

import yaml

from config import documents
from config.access import WORKER_PREFIX
from config.atomic_files import write_private
from config.fleet_host import LOOPBACK
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError


def write(folder: Path, plan: JsonObject) -> tuple[LocalHost, socket.socket]:
    """Returns the node's description, and a socket that keeps its port from other programs. Raises OrderError."""
    settings = _settings(plan)
    if (plan["cluster_token"] or "").startswith(WORKER_PREFIX):
        if settings.get("advertise", "none") != "none":
            sys.stderr.write("warning: an untrusted node accepts no connections, so it ignores `advertise`\n")
        settings |= {"advertise": "none", "host": "127.0.0.1"}
    reservation = _choose_address(settings, has_token=plan["cluster_token"] is not None)
    config = folder / "config"
    files = {"resources.yaml": yaml.safe_dump(_resources(plan))}
    settings |= {"data_dir": f"{folder}/data", "log_dir": f"{folder}/logs", "resources": f"{config}/resources.yaml"}
    if plan["cluster_token"] is not None:
        files["token"], settings["auth_token_file"] = f"{plan['cluster_token']}\n", f"{config}/token"
    if plan.get("ca") is not None:
        files["ca.pem"], settings["tls_ca"] = plan["ca"], "config/ca.pem"
    if plan["certificate"] is not None:
        files["node.pem"] = plan["certificate"]
        settings |= {"tls_cert": "config/node.pem", "tls_key": "config/node.pem"}
    for name, text in {**files, "cluster.yaml": yaml.safe_dump(settings)}.items():
        write_private(config / name, text.encode())
    (folder / "logs").mkdir(mode=0o700)
    address = LOOPBACK.get(settings["host"], settings["host"])
    spec = {"dir": folder, "data_dir": folder / "data", "node_id": plan["node"], "service": "", "unit": ""}
    host = LocalHost({**spec, "address": address, "port": settings["port"]}, 0o077)
    if host.has_job_user:
        folder.chmod(0o711)
    return host, reservation


def _settings(plan: JsonObject) -> dict[str, Any]:
    """The pool's settings, with those of ``--set``. The node validates them."""
    settings: dict[str, Any] = plan["settings"]
    for key, text in plan["options"]["set"]:
        *sections, last = path = key.split(".")
        if path[0] in plan["managed"]:
            raise OrderError(f"--set {key}: the pool decides this setting")
        section = settings
        for name in sections:
            if not isinstance(section := section.setdefault(name, {}), dict):
                raise OrderError(f"--set {key}: {name} is not a section of the settings")
        try:
            section[last] = text if key in ("advertise", "host") or text == "off" else documents.parse_standard(text)
        except documents.Unreadable:
            raise OrderError(f"--set {key}: the value is not valid YAML") from None
    return settings


def _resources(plan: JsonObject) -> dict[str, Any]:
    options = plan["options"]
    given = {"cpus": options["cpus"], "memory_mb": options["memory_mb"], "only_gpus": options["gpus"]}
    return {**plan["resources"], **{key: value for key, value in given.items() if value is not None}}


def _choose_address(settings: dict[str, Any], *, has_token: bool) -> socket.socket:
    """Completes `host`, `port` and `advertise`. Several nodes may share a machine, so the default is any free port.

    The socket is bound but does not listen, so the node can bind the same port, also after a restart.
    """
    advertise = str(settings.setdefault("advertise", "none"))
    is_open = has_token and advertise != "none"
    host = settings.setdefault("host", ("::" if advertise.startswith("[") else "0.0.0.0") if is_open else "127.0.0.1")  # noqa: S104
    named_port = advertise.rpartition(":")[2]
    port = settings.get("port", int(named_port) if named_port.isdecimal() else 0)
    if advertise == "auto":
        del settings["advertise"]
    reservation = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        reservation.bind((host, port))
    except (OSError, TypeError, OverflowError) as error:
        reservation.close()
        raise OrderError(f"cannot listen on {host}:{port}: {getattr(error, 'strerror', error)}") from None
    settings["port"] = reservation.getsockname()[1]
    return reservation
