"""The fields of a node in Slurm's notation, for ``sinfo`` and ``scontrol``."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from p2p.cli.call import JsonObject
from p2p.cli.client import CliClient
from p2p.features.slurm import selection
from p2p.features.slurm.notation import natural
from p2p.features.slurm.queries.job_fields import jobs_of

STATES = {
    "idle": "idle", "mix": "mixed", "alloc": "allocated", "drng": "draining", "drain": "drained", "down": "down",
    "down*": "down*",
}  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class SlurmNodeRow:
    """A node's record, and the resources that its jobs requested."""

    name: str
    record: JsonObject
    used: Counter[str]

    @property
    def state(self) -> str:
        """A key of `STATES`. ``*`` marks a node that is suspected to have failed."""
        if self.record["state"] != "alive":
            return "down*" if self.record["state"] == "suspect" else "down"
        is_busy = self.record.get("running_jobs")
        if self.record.get("draining") or self.record.get("cordoned"):
            return "drng" if is_busy else "drain"
        if not is_busy:
            return "idle"
        return "alloc" if 0 < self.total("cpus") <= self.used["cpus"] else "mix"

    @property
    def is_available(self) -> bool:
        return self.state in ("idle", "mix", "alloc")

    @property
    def reason(self) -> str:
        if self.state.startswith("down"):
            return "Not responding"
        return "none" if self.is_available else str(self.record.get("mark_reason") or "drained")

    @property
    def address(self) -> str:
        return str(self.record.get("address") or "").rpartition(":")[0].strip("[]")

    @property
    def gpus(self) -> int:
        return len(self._resources.get("gpus") or ())

    @property
    def gres(self) -> str:
        return f"gpu:{self.gpus}" if self.gpus else "(null)"

    @property
    def features(self) -> str:
        """The labels that ``--constraint`` can select."""
        labels = self._resources.get("labels") or {}
        return ",".join(name for name, value in labels.items() if str(value).lower() == "true") or "(null)"

    def total(self, resource: str) -> int:
        return int(self._resources.get(resource) or 0)

    @property
    def _resources(self) -> JsonObject:
        return self.record.get("resources") or {}


def read(client: CliClient) -> tuple[JsonObject, list[SlurmNodeRow]]:
    """The response of ``/nodes``, and its nodes sorted by name. Raises CliError."""
    response = client.get("/nodes")
    used: dict[str, Counter[str]] = {name: Counter() for name in response["nodes"]}
    if any(node.get("running_jobs") for node in response["nodes"].values()):
        for job in jobs_of(list(selection.listed(client, ("claimed", "running"), ()).jobs.values())):
            asked = {"cpus": 1, **(job.row.get("requires") or {})}
            for name in used.keys() & job.nodes:
                used[name].update({key: asked.get(key, 0) for key in ("cpus", "memory_mb", "gpus")})
    nodes = [
        SlurmNodeRow(name=name, record=response["nodes"][name], used=used[name]) for name in sorted(used, key=natural)
    ]
    return response, nodes
