"""The host that this program runs on, as described by the request's ``host`` field."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path

from p2p.deploy.onhost.protocol import JsonObject


class LocalHost:
    def __init__(self, spec: JsonObject, umask: int) -> None:
        self.dir = Path(spec["dir"])
        self.node_id, self.data = spec["node_id"], Path(spec["data_dir"])
        self.address, self.port = spec["address"], int(spec["port"])
        self.service, self.unit, self.umask = spec["service"], spec["unit"], umask
        self.releases, self.current = self.dir / "releases", self.dir / "current"
        self.logs = self.dir / "logs"
        self.headers: dict[str, str] = spec.get("headers", {})  # name the operator in the node's audit log

    @property
    def release(self) -> str | None:
        """The current release, from which the node is started the next time."""
        try:
            return self.current.readlink().name
        except OSError:
            return None

    @property
    def has_job_user(self) -> bool:
        """Whether the settings that `p2pctl fleet` wrote have ``work.job_user``."""
        with contextlib.suppress(OSError):
            lines = (self.dir / "config/cluster.yaml").read_text(encoding="utf-8").splitlines()
            return any(line.startswith("  job_user: ") and line != "  job_user: null" for line in lines)
        return False

    @property
    def ca(self) -> Path | None:
        """The CA file in the settings that `p2pctl fleet` wrote, or None unless the node has a certificate of it."""
        return self.cluster_ca if self._file("tls_cert") else None

    @property
    def cluster_ca(self) -> Path:
        """The CA by which the node verifies others: that of its settings, or else its token's."""
        return self._file("tls_ca") or self.data / "ca.pem"

    def _file(self, setting: str) -> Path | None:
        with contextlib.suppress(OSError):
            for line in (self.dir / "config/cluster.yaml").read_text(encoding="utf-8").splitlines():
                key, _, value = line.partition(": ")
                if key == setting and (name := value.strip(" '\"")) != "null":
                    return self.dir / name
        return None

    def access_records(self) -> JsonObject:
        """``{"version", "records"}``: the node's copy of `p2p.access.records`. The node need not be running."""
        with contextlib.suppress(OSError, ValueError):
            match json.loads((self.data / "access.json").read_bytes()):
                case {"version": int(), "records": dict()} as copy:
                    return dict(copy)
        return {"version": 0, "records": {}}
