"""Untrusted nodes, which have a worker's credential in place of the cluster token.

Each has an access record (`p2p.access.records`) under its name:

    digest     the SHA-256 of its credential
    pool       the pool that rented it, or null for an invited machine
    labels     those that its pool gives it, which replace any that it reports; absent for an invited machine
    ended_at   unix seconds; absent while the credential is valid

The record outlasts the credential, so that no request in progress takes the node for a trusted one.

Such a node has no certificate and accepts no connections, so no node or client ever sends it a token. It connects to
trusted nodes, which limit its gossip (`p2p.cluster.membership.untrusted`) and its tunnels
(`p2p.cluster.transport.tunnel`). Its credential is also the token of its own port, on loopback.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

from config.access import WORKER_PREFIX
from coordination.errors import Refused
from coordination.queue.tables.access import UNTRUSTED_NODE
from p2p.access import cluster_token
from p2p.access.records import AccessRecords, Record, RecordChange
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.untrusted import is_marked
from p2p.system.ids import NodeId, node_of

KIND = UNTRUSTED_NODE
CURRENT_CA = ("token_ca", "current")  # the kind and the name of a record that only untrusted nodes get
PREFIX = WORKER_PREFIX


def is_untrusted(access: AccessRecords, node: str) -> bool:
    return access.get(KIND, node) is not None


def ended(access: AccessRecords) -> list[str]:
    return [node for node, record in access.all(KIND).items() if "ended_at" in record]


class Holders:
    """Finds the node that has a credential, in this node's copy of the records."""

    def __init__(self, access: AccessRecords) -> None:
        self._access = access
        self._records: Mapping[str, Record] = {}
        self._nodes: dict[object, str] = {}  # by digest

    def find(self, credential: str) -> tuple[str | None, bool]:
        """The node, and whether the credential is still valid."""
        if (records := self._access.all(KIND)) is not self._records:
            self._records, self._nodes = records, {record.get("digest"): node for node, record in records.items()}
        node = self._nodes.get(cluster_token.digest(credential))
        return node, node is not None and "ended_at" not in records[node]


def issuing(
    node: str, credential: str, *, pool: str | None = None, labels: Mapping[str, str] | None = None
) -> RecordChange:
    """The change that makes `credential` the node's only one. Call `check_name` first."""
    record = {"digest": cluster_token.digest(credential), "pool": pool}
    return RecordChange(KIND, node, record if labels is None else {**record, "labels": dict(labels)})


def ending(node: str, record: Record | None) -> list[RecordChange]:
    """The change that ends the node's credential, if it has a valid one. `record` is the stored one."""
    if record is None or "ended_at" in record:
        return []
    return [RecordChange(KIND, node, {**record, "ended_at": round(time.time(), 3)}, record)]


def is_trusted_member(access: AccessRecords, cluster: Cluster, node: str) -> bool:
    """On the leader: whether a node with the cluster token has this name, and was not removed."""
    if node in cluster.lock_out.nodes or is_untrusted(access, node):
        return False
    member = cluster.gossip.member(NodeId(node))
    return (member is not None and not is_marked(member)) or NodeId(node) in map(
        node_of, cluster.view().config.everyone
    )


def check_name(access: AccessRecords, cluster: Cluster, node: str) -> None:
    """On the leader: raises Refused (409) if a credential for this name would take over a trusted node."""
    if is_trusted_member(access, cluster, node):
        advice = f"choose another name, or first remove it: p2pctl nodes remove {node}"
        raise Refused(409, f"{node} is a trusted node, and cannot become an untrusted one; {advice}", field="node")


def check_cluster(cluster: Cluster) -> None:
    """Raises Refused (409) unless the cluster can have untrusted nodes."""
    if cluster.settings.auth_token is None:
        raise Refused(409, "a cluster without a token cannot have untrusted nodes", field="trusted")
