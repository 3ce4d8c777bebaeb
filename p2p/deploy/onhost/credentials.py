"""The cluster's credentials on this host."""

from __future__ import annotations

import contextlib
import json

from p2p.deploy.onhost import inspection, node_client, processes
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject


def credentials(host: LocalHost) -> JsonObject:
    """``{"running", "serving", "scheme", "ca", "token"}`` and the keys of `_access_records`.

    The scheme is None on a host that has neither a running node nor settings.
    """
    running = processes.lock_holder(host.data / "node.lock") is not None
    serving, scheme, token = False, None, None
    if running:
        ready = node_client.readiness(host)
        serving, scheme = ready["ready"] or ready["reason"] == "draining", node_client.actual_scheme(host, ready)
    elif (host.dir / "config/cluster.yaml").exists():
        scheme = "http" if host.ca is None else "https"
    with contextlib.suppress(OSError):
        token = (host.dir / "config/token").read_text(encoding="utf-8", errors="replace").strip() or None
    ca = inspection.certificates(host.ca or host.dir / "config/ca.pem") or None
    records = _access_records(host)
    serving = serving and host.node_id not in records["removed"]
    return {"running": running, "serving": serving, "scheme": scheme, "ca": ca, "token": token, **records}


def _access_records(host: LocalHost) -> JsonObject:
    """The ``version`` of the node's copy (`p2p.access.records`), and its ``removed`` nodes. The node need not run."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        copy = json.loads((host.data / "access.json").read_bytes())
        removed = [node for node, record in copy["records"].get("removed_node", {}).items() if record["locked"]]
        return {"version": copy["version"], "removed": removed}
    return {"version": 0, "removed": []}
