"""The cluster's credentials on this host."""

from __future__ import annotations

import contextlib

from p2p.deploy.onhost import inspection, node_client, processes
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject


def credentials(host: LocalHost) -> JsonObject:
    """``{"running", "scheme", "ca", "token"}``. The scheme is None on a host that has neither a node nor settings."""
    running = processes.lock_holder(host.data / "node.lock") is not None
    scheme, token = None, None
    if running:
        scheme = node_client.actual_scheme(host, node_client.readiness(host))
    elif (host.dir / "config/cluster.yaml").exists():
        scheme = "http" if host.ca is None else "https"
    with contextlib.suppress(OSError):
        token = (host.dir / "config/token").read_text(encoding="utf-8", errors="replace").strip() or None
    ca = inspection.certificates(host.ca or host.dir / "config/ca.pem") or None
    return {"running": running, "scheme": scheme, "ca": ca, "token": token}
