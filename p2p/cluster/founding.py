"""A file that says that this node has founded its cluster, and has yet to journal the defaults of a new cluster.

An empty journal does not show whether its cluster is new, and an existing cluster must keep its behaviour.
The file is written before the cluster exists. The founder serves no request and adds no voter until it is deleted, so
the defaults precede everything else, however often the founder dies.
"""

from __future__ import annotations

from pathlib import Path

from config.atomic_files import write_private
from p2p.system.ids import ClusterId


class Founding:
    """Everything except `is_unfinished` blocks, and raises OSError."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "founding"
        self._cluster = self._path.read_text(errors="replace") if self._path.exists() else None

    def is_unfinished(self, cluster: ClusterId) -> bool:
        """The file names another cluster if the node died before it had founded that one."""
        return self._cluster == cluster

    def begin(self, cluster: ClusterId) -> None:
        write_private(self._path, cluster.encode())
        self._cluster = cluster

    def finish(self) -> None:
        self._path.unlink(missing_ok=True)
        self._cluster = None
