"""The join token of a pool's machine, the command that makes the machine a node, and the node's settings.

The command (`join_line`) downloads `p2p.access.join_script`. That script verifies the cluster's CA, downloads the
leader's release (`p2p.deploy.wheels`) and runs its `p2p.features.pools.machine`.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from dataclasses import replace
from pathlib import Path
from typing import Any

from coordination.errors import InvalidInput
from coordination.pools.records import MachinePool, RentedMachine
from p2p.access import join_script
from p2p.access.cluster_ca import cluster_ca
from p2p.access.cluster_token import digest
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import State
from p2p.features.pools import join_line, node_certificate
from p2p.features.pools.node_certificate import JoinLeader
from p2p.features.pools.node_options import merged, options_of
from p2p.features.pools.providers.base import ProviderError

MAX_COMMAND_CHARS = 3_000
MAX_ADDRESSES = 3
MAX_PEERS = 16
LOST_SECONDS = 1_800
# The settings in which a pool's node follows the leader, by section.
_INHERITED = {
    "cluster": ("profile", "max_clock_skew_seconds"),
    "queue": ("lease_seconds", "heartbeat_seconds"),
    "files": ("copies", "replace_after_seconds", "undeclared_outputs_mb", "share_urls"),
}


def with_new_token(pool: MachinePool, machine: RentedMachine) -> tuple[str, RentedMachine]:
    """A join token, and the record that accepts it."""
    token = join_script.POOL_PREFIX + secrets.token_urlsafe(32)
    machine = replace(machine, trusted=pool.trusted)
    return token, replace(machine, token_digest=digest(token), report_digest=digest(join_script.report_key(token)))


async def join_command(pool: MachinePool, name: str, token: str, cluster: JoinLeader) -> str:
    """The line that makes the machine `name` a node. It is one simple command, to which a provider may append options.

    `cluster` is the leader's `NodeParts` or `Context`: anything with the attributes of `JoinLeader`. Raises
    ProviderError if the machine could not join, so that it is not requested.
    """
    try:
        python = options_of(pool).python
        if pool.trusted:
            await node_certificate.usable(pool, cluster)
    except InvalidInput as error:
        raise ProviderError(f"its nodes cannot join: {error}") from None
    digests = await asyncio.to_thread(_digests, cluster)
    addresses = peers_of(cluster.cluster)[:MAX_ADDRESSES]
    while addresses:
        line = join_line.line(python, digests, addresses, token=token, name=name)
        if len(line) < MAX_COMMAND_CHARS or len(addresses) == 1:
            return line
        addresses.pop()
    raise ProviderError("its nodes cannot join, because no node of the cluster accepts connections")


def peers_of(cluster: Cluster) -> list[str]:
    """The addresses of live members, those first that are likely to be there when a queued machine starts."""
    voting = cluster.voting()
    members = [
        member
        for member in cluster.members()
        if member.state is State.ALIVE and member.node not in cluster.lock_out.nodes
    ]
    members.sort(
        key=lambda member: (bool(member.meta.get("leaving")), bool(member.meta.get("spot")), member.node not in voting)
    )
    return [member.address for member in members if member.address][:MAX_PEERS]


def node_settings(pool: MachinePool, machine: RentedMachine, cluster: Cluster) -> dict[str, Any]:
    """The settings of a machine's node, without those that depend on the machine's folder and ports."""
    defaults: dict[str, Any] = {
        section: {name: getattr(getattr(cluster.settings, section), name) for name in names}
        for section, names in _INHERITED.items()
    }
    defaults["cluster"]["lost_seconds"] = LOST_SECONDS
    defaults |= {"work": {"drain_on_sigterm": True}, "populator": {"enabled": False}}
    defaults["local_reads"] = cluster.settings.auth_token is None  # other users may have a login on the machine
    if pool.wall_seconds is not None and pool.provider == "command":  # the other providers know the exact time
        defaults["work"]["ends_at"] = machine.requested_ms / 1000 + pool.wall_seconds
        defaults["work"]["notice_seconds"] = pool.notice_seconds
    own = {"node_id": machine.name, "pool": pool.name, "peers": peers_of(cluster)}
    return merged(defaults, options_of(pool).settings) | own


def _digests(leader: JoinLeader) -> join_line.Digests:
    """Blocks."""
    fingerprints = ",".join(cluster_ca(leader.cluster.settings, leader.token)) or join_script.NO_TLS
    script = Path(join_script.__file__)
    python, shell = (hashlib.sha256(path.read_bytes()).hexdigest() for path in (script, script.with_name("join.sh")))
    return join_line.Digests(python, shell, fingerprints)
