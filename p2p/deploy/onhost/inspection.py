"""Read-only inspection of this host's files, credentials, releases, node and jobs."""

from __future__ import annotations

import contextlib
import hashlib
import re
import subprocess
import sys
from pathlib import Path

from p2p.deploy.onhost import installation, node_client, processes, service_managers, token
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject

CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----\n.+?\n-----END CERTIFICATE-----\n", re.DOTALL)


def look(host: LocalHost, files: list[str]) -> JsonObject:
    node_pid = processes.lock_holder(host.data / "node.lock")
    ready = node_client.readiness(host) if node_pid else None
    in_use = token.in_use(host)
    return {
        "python": list(sys.version_info[:3]),
        "free_mb": installation.free_mb(host.dir),
        "release": host.release,
        "runs": installation.release_of(host, node_pid),
        "releases": sorted(installation.complete_releases(host)),
        "extras": {name: installation.extras_of(host.releases / name) for name in installation.complete_releases(host)},
        "files": {name: digest(Path(name)) for name in files},
        "modes": {name: mode(Path(name)) for name in files},
        "service": service_managers.manager_of(host).state(),
        "blank": not (host.data / "raft.db").exists(),
        "node_pid": node_pid,
        "port_taken": None if node_pid else processes.port_user(host),
        "node": node_client.get_page(host, "/status?consistency=stale") if node_pid else None,
        "ready": ready,
        "in_clear": bool(ready and ready["reason"] != node_client.NO_RESPONSE and node_client.is_in_clear(host)),
        "own_ca": host.ca is not None,
        "trusts": certificates(host.ca) if node_pid and host.ca else None,
        "certificate": node_certificate(host.dir / "config/node.pem"),
        "token_digest": token.digest(in_use) if in_use else None,
        "token_rotated": in_use != token.in_file(host),
        "runner_pid": processes.runner_pid(host),
        "jobs": jobs(host),
        "settings_newer": settings_newer(host, node_pid),
    }


def pulse(host: LocalHost) -> JsonObject:
    """The subset of `look` that is polled during a rolling restart."""
    pid = processes.lock_holder(host.data / "node.lock")
    return {"node_pid": pid, "ready": node_client.readiness(host) if pid else None}


def digest(path: Path) -> str | None:
    try:
        return hashlib.sha256(path.read_bytes()).hexdigest()
    except OSError:
        return None


def mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode & 0o777
    except OSError:
        return None


def node_certificate(path: Path) -> str | None:
    """Returns only the certificate from a key file, or None if the key is missing or other users can read it."""
    with contextlib.suppress(OSError):
        text = path.read_text(encoding="ascii", errors="replace")
        found = CERTIFICATE.search(text)
        return found[0] if found and "PRIVATE KEY" in text and not path.stat().st_mode & 0o077 else None
    return None


def certificates(path: Path) -> str | None:
    with contextlib.suppress(OSError):
        return "".join(CERTIFICATE.findall(path.read_text(encoding="ascii", errors="replace")))
    return None


def jobs(host: LocalHost) -> list[JsonObject]:
    folder, python = host.data / "runner", host.current / "bin/python"
    if not (folder / "runner.db").exists() or not python.exists():
        return []
    listing = subprocess.run(
        [str(python), "-P", "-m", "p2p.runner", "--list", str(folder)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    rows = [line.split("\t") for line in listing.stdout.splitlines()[1:]]  # a command may contain newlines
    return [
        {"job": row[0], "attempt": int(row[1]), "state": row[2], "pid": int(row[3] or 0), "reason": row[6]}
        for row in rows
        if len(row) >= 8 and row[1].isdigit() and row[2] in ("starting", "running", "exited")
    ]


def settings_newer(host: LocalHost, node_pid: int | None) -> bool:
    """Whether a settings file has changed since the node started."""
    if node_pid is None:
        return False
    try:
        began = processes.start_time(node_pid)
    except OSError:
        return False
    files = [host.dir / "config" / name for name in ("cluster.yaml", "env", "resources.yaml")]
    if not (host.data / token.SEALED).exists():  # a node that follows rotations has had the token before its file
        files.append(host.dir / "config/token")
    return any(file.exists() and file.stat().st_mtime > began + 1 for file in files)


def credentials(host: LocalHost) -> JsonObject:
    """The cluster's credentials on this host. `own_ca` is None on a host without
    settings. `version` is that of the node's access records, from which `removed` and `rotation` come."""
    running = processes.lock_holder(host.data / "node.lock") is not None
    serving = False
    if running:
        ready = node_client.readiness(host)
        serving = ready["ready"] or ready["reason"] == "draining"
    access = host.access_records()
    removed = [node for node, record in access["records"].get("removed_node", {}).items() if record["locked"]]
    return {
        "running": running,
        "serving": serving and host.node_id not in removed,
        "own_ca": host.ca is not None if (host.dir / "config/cluster.yaml").exists() else None,
        "ca": certificates(host.cluster_ca) or None,
        "token": token.in_use(host),
        "version": access["version"],
        "removed": removed,
        "rotation": token.rotation(host),
    }
