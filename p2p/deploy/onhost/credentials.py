"""The cluster's credentials on this host."""

from __future__ import annotations

from p2p.deploy.onhost import inspection, node_client, processes, token
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject


def credentials(host: LocalHost) -> JsonObject:
    """The scheme is None on a host that has neither a running node nor settings. `version` is that of the node's access
    records, from which `removed` and `rotation` come."""
    running = processes.lock_holder(host.data / "node.lock") is not None
    serving, scheme = False, None
    if running:
        ready = node_client.readiness(host)
        serving, scheme = ready["ready"] or ready["reason"] == "draining", node_client.actual_scheme(host, ready)
    elif (host.dir / "config/cluster.yaml").exists():
        scheme = "http" if host.ca is None else "https"
    access = host.access_records()
    removed = [node for node, record in access["records"].get("removed_node", {}).items() if record["locked"]]
    return {
        "running": running,
        "serving": serving and host.node_id not in removed,
        "scheme": scheme,
        "ca": inspection.certificates(host.ca or host.dir / "config/ca.pem") or None,
        "token": token.in_use(host),
        "version": access["version"],
        "removed": removed,
        "rotation": token.rotation(host),
    }
