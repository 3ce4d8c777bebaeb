"""Lets the clients that ``p2pctl fleet`` installs on a host reach the host's node over TLS, without any settings."""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

from config.contexts import ClusterContext

LOOPBACK = {"null": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - where a node listens


def own_node() -> ClusterContext | None:
    """The URL and the CA of the node that this Python was installed for, if it has a CA file. It has no token."""
    prefix = Path(sys.prefix)  # DIR/releases/NAME, or DIR/current
    folder = prefix.parent.parent if prefix.parent.name == "releases" else prefix.parent
    with suppress(OSError, KeyError, UnicodeError):
        if not (folder / "fleet/run").exists():
            return None
        # Fleet writes one line for each of these settings, and importing a YAML parser would slow every command down.
        lines = (line.partition(": ") for line in (folder / "config/cluster.yaml").read_text("utf-8").splitlines())
        settings = {key: value.strip("'\"") for key, _, value in lines}
        listens = settings.get("host", "null")
        host = LOOPBACK.get(listens, listens)
        address, ca = f"{f'[{host}]' if ':' in host else host}:{settings['port']}", folder / settings["tls_ca"]
        if "tls_cert" not in settings:  # an untrusted node
            return ClusterContext("", (f"http://{address}",))
        return ClusterContext("", (f"https://{address}",), ca=ca.read_text("utf-8"))
    return None
