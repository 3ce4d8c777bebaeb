"""Reads from a data directory how its node last ran, without opening its journal. Everything here blocks."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from config.atomic_files import write_private
from config.settings import Settings, is_address
from p2p.startup.start_line import GPU_VARIABLES, TOKEN_FILE
from p2p.system import locks

RECORD = "last_start.json"


class LastStart(BaseModel):
    """A node's latest start, if that was in its checkout. A data directory may lack it. It has no secret."""

    node_id: str
    hostname: str
    port: int
    flags: list[str]
    variables: dict[str, str]
    has_token: bool
    has_token_in_variable: bool
    has_tls: bool


@dataclass(frozen=True)
class StoredNode:
    data_dir: Path
    node_id: str
    addresses: dict[str, Any]  # of the members of its cluster, by node id
    last_start: LastStart | None
    used_ns: int  # when it last started or stopped

    @property
    def port(self) -> int | None:
        if self.last_start is not None:
            return self.last_start.port
        address = str(self.addresses.get(self.node_id))
        return int(address.rpartition(":")[2]) if is_address(address) else None

    @property
    def others(self) -> list[str]:
        return sorted(self.addresses.keys() - {self.node_id})

    def runs_on_another_machine(self) -> bool:
        """Machines with a network home share one checkout."""
        if self.last_start is None or self.last_start.hostname == socket.gethostname():
            return False
        with suppress(OSError):
            return locks.is_taken(self.data_dir / "node.lock")
        return False


def read(data_dir: Path, node_id: str) -> StoredNode | None:
    """None if no node has used the directory, or if it cannot be read. `node_id` applies if none is recorded."""
    used_ns = 0
    for name in ("node.lock", "raft.db"):  # operators delete lock files after a crash
        with suppress(OSError):
            used_ns = used_ns or (data_dir / name).stat().st_mtime_ns
    addresses, last_start = None, None
    with suppress(OSError, ValueError):
        addresses = json.loads((data_dir / "members.json").read_bytes())
    with suppress(OSError, ValueError):
        last_start = LastStart.model_validate_json((data_dir / RECORD).read_bytes())
    if not (has_journal(data_dir) or addresses or last_start):  # a node whose journal was reset still has its jobs
        return None
    node_id = last_start.node_id if last_start else node_id
    return StoredNode(data_dir, node_id, addresses if isinstance(addresses, dict) else {}, last_start, used_ns)


def all_in(parent: Path) -> list[StoredNode]:
    """The nodes that have a journal in this folder, the most recently used first."""
    try:
        nodes = [read(folder, folder.name) for folder in sorted(parent.iterdir()) if has_journal(folder)]
    except OSError:
        return []
    return sorted(filter(None, nodes), key=lambda node: -node.used_ns)


def has_journal(data_dir: Path) -> bool:
    return os.access(data_dir / "raft.db", os.F_OK)


def record_start(settings: Settings, flags: Sequence[str], env: Mapping[str, str], checkout: Path) -> None:
    """Call it with the data directory locked. If it fails, `read` does without the record."""
    with suppress(OSError, ValueError):
        if not checkout.samefile("."):
            (settings.data_dir / RECORD).unlink(missing_ok=True)
            return
        start = LastStart(
            node_id=settings.node_id,
            hostname=socket.gethostname(),
            port=settings.port,
            flags=[flag for flag in flags if flag != "--adopt"],  # which must not be repeated
            variables={name: env[name] for name in (TOKEN_FILE, *GPU_VARIABLES) if name in env},
            has_token=settings.auth_token is not None,
            has_token_in_variable=settings.auth_token is not None and settings.auth_token_file is None,
            has_tls=settings.tls_ca is not None,
        )
        write_private(settings.data_dir / RECORD, start.model_dump_json().encode(), syncs_name=False)
