"""Deletes the cluster's credentials and its queue from a host that was removed."""

from __future__ import annotations

import contextlib
import shutil
from pathlib import Path

from p2p.deploy.onhost import processes
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError

CREDENTIALS = ("token", "node.pem", "ca.pem", "env", "cluster.yaml")
# Job folders, stored files and the runner's results are not listed, because this host may have the only copy.
DATA = (
    "state.*",
    "snapshots",
    "raft.db*",
    "access.*",
    "cluster_token.*",
    "*.key",
    "members.json",
    "voter_levels.json",
    "voter.wish",
)


def erase(host: LocalHost, cluster: str) -> JsonObject:
    """Raises OrderError, and deletes nothing, if the node runs or its data belongs to another cluster."""
    if processes.lock_holder(host.data / "node.lock") is not None:
        raise OrderError("its node is running again")
    if _cluster_of(host.data / "raft.db") not in ("", cluster):
        raise OrderError(f"{host.data} belongs to another cluster, and was left as it is")
    for name in CREDENTIALS:
        (host.dir / "config" / name).unlink(missing_ok=True)
    for path in (path for pattern in DATA for path in sorted(host.data.glob(pattern))):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    return {}


def _cluster_of(journal: Path) -> str:
    """The id of the journal's cluster, or an empty string if it has none or is unreadable."""
    try:
        import sqlite3  # a Python may have been built without it
    except ImportError:
        return ""
    uri = f"{journal.as_uri()}?mode=ro"
    with contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(uri, uri=True)) as database:
        return str((database.execute("SELECT value FROM meta WHERE key = 'cluster'").fetchone() or [""])[0])
    return ""
