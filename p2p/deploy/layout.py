"""The folders and files that a host should have. It needs no connection, so invites use it too."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from config.fleet_host import LOOPBACK
from p2p.deploy import service
from p2p.deploy.certificates import Authority
from p2p.deploy.inventory import HostPlan, Inventory
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.service import ProbedMachine
from p2p.startup import respawn

_KEEPER = Path(respawn.__file__).read_bytes()


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetSecrets:
    """`authority` is None if nodes use their token's CA, or certificates that fleet does not manage.

    `other_tokens` are the digests of the same cluster's rotated tokens.
    """

    token: str = field(repr=False)
    other_tokens: frozenset[str] = frozenset()
    authority: Authority | None = None


class HostLayout:
    """The paths of one host, and the content of its files."""

    def __init__(self, plan: HostPlan, inventory: Inventory, machine: ProbedMachine) -> None:
        self.plan, self.machine, self._inventory = plan, machine, inventory
        self.dir = _absolute(plan.dir, machine.home)
        self.data = _absolute(plan.data_dir, machine.home) if plan.data_dir else f"{self.dir}/data/{plan.node_id}"
        self.service = service.kind(plan.service, machine)
        self.settings = inventory.checked(plan)

    @property
    def spec(self) -> JsonObject:
        """The host as `p2p.deploy.onhost.local_host.LocalHost` needs it."""
        return {
            "dir": self.dir,
            "node_id": self.plan.node_id,
            "data_dir": self.data,
            "address": LOOPBACK.get(self.settings.host, self.settings.host),
            "port": self.plan.p2p_port,
            "service": self.service,
            "unit": self.plan.unit,
        }

    @property
    def peers(self) -> str:
        """The peer list, kept apart from the settings so that adding or removing a host restarts no other node."""
        return f"{self.dir}/config/peers"

    @property
    def token(self) -> str:
        return f"{self.dir}/config/token"

    @property
    def ca(self) -> str:
        return f"{self.dir}/config/ca.pem"

    @property
    def certificate(self) -> str:
        """The path of the node's certificate and key. `files` omits it because it is generated only when due."""
        return f"{self.dir}/config/node.pem"

    def files(self, secrets: FleetSecrets) -> dict[str, tuple[bytes, int]]:
        """The content and mode of each file that the host should have, by path, without the release."""
        settings = self._inventory.settings_of(self.plan) | {
            "data_dir": self.data,
            "log_dir": f"{self.dir}/logs",
            "auth_token_file": self.token,
        }
        peers = settings.pop("peers")
        files = {
            self.token: (f"{secrets.token}\n".encode(), 0o600),
            self.peers: (f"--peers {','.join(peers)}\n".encode() if peers else b"", 0o600),
            f"{self.dir}/config/env": (service.environment(self.plan.env).encode(), 0o600),
            f"{self.dir}/fleet/run": (service.run_script(self.dir, self.data).encode(), 0o700),
            f"{self.dir}/fleet/keeper.py": (_KEEPER, 0o600),
        }
        offered = dict(self.plan.resources)
        if self.plan.labels:
            offered["labels"] = {**offered.get("labels", {}), **self.plan.labels}
        if offered:
            settings["resources"] = f"{self.dir}/config/resources.yaml"
            files[settings["resources"]] = (_yaml(offered), 0o600)
        if secrets.authority is not None:
            settings |= {"tls_cert": self.certificate, "tls_key": self.certificate, "tls_ca": self.ca}
            files[self.ca] = (secrets.authority.ca, 0o600)
        files[f"{self.dir}/config/cluster.yaml"] = (_yaml(settings), 0o600)
        if self.service == "systemd":
            path = service.unit_path(self.plan.unit, self.machine)
            files[path] = (service.unit(self.dir, self.machine).encode(), 0o644)
        return files


def _yaml(value: Any) -> bytes:
    return b"# Written by `p2pctl fleet`.\n" + yaml.safe_dump(value, sort_keys=True).encode()


def _absolute(folder: str, home: str) -> str:
    if folder == "~" or folder.startswith("~/"):
        folder = folder[2:]
    return folder.rstrip("/") if folder.startswith("/") else f"{home}/{folder}".rstrip("/")
