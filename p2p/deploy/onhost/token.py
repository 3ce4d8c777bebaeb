"""The cluster token that this host's node uses. After a rotation, that is not the one in its token file."""

from __future__ import annotations

import contextlib
import hashlib
import json
import subprocess

from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject

SEALED = "cluster_token.sealed"
UNSEAL_SECONDS = 60.0
_unsealed: dict[tuple[str, str], str] = {}  # by data folder and digest


def digest(token: str) -> str:
    return hashlib.sha256(token.encode("utf-8", "surrogateescape")).hexdigest()


def in_file(host: LocalHost) -> str | None:
    with contextlib.suppress(OSError):
        return (host.dir / "config/token").read_text(encoding="utf-8", errors="replace").strip() or None
    return None


def in_use(host: LocalHost) -> str | None:
    """The current token as far as this host knows it, or else the one in its file."""
    configured, record = in_file(host), rotation(host)
    if configured is None or record is None or digest(configured) == record["current"]:
        return configured
    if (str(host.data), record["current"]) not in _unsealed:
        _unsealed.update({(str(host.data), digest(token)): token for token in stored(host, configured)})
    return _unsealed.get((str(host.data), record["current"]), configured)


def stored(host: LocalHost, configured: str) -> list[str]:
    """The tokens that the node has received, if `configured` decrypts them."""
    command = [str(host.current / "bin/python"), "-P", "-m", "p2p.deploy.stored_tokens", str(host.data)]
    with contextlib.suppress(OSError, ValueError, subprocess.SubprocessError):
        if (host.data / SEALED).exists():
            done = subprocess.run(
                command, input=configured, capture_output=True, text=True, check=True, timeout=UNSEAL_SECONDS
            )
            return list(json.loads(done.stdout))
    return []


def rotation(host: LocalHost) -> JsonObject | None:
    """The digests of the cluster's tokens (`p2p.access.cluster_token`), or None before the first rotation."""
    record: JsonObject | None = host.access_records()["records"].get("cluster_token", {}).get("digests")
    return record
