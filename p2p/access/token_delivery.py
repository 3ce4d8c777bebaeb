"""How a new cluster token reaches the nodes. The journal has only its digest.

The leader sends it to every trusted member. A node that was down requests it from any peer, and proves with its
certificate of the cluster's own CA that it is a member. Without such a CA it cannot prove that, because every holder of
the old token can issue that token's certificates.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from coordination.errors import Refused
from p2p.access import sealed_tokens
from p2p.access.cluster_token import ClusterToken, digest
from p2p.access.records import AccessRecords, Record
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import Member
from p2p.cluster.membership.untrusted import is_marked
from p2p.cluster.peer_client import NO_ROUTE, PeerRefused, PeerUnreachable
from p2p.cluster.transport.streams import TunnelError
from p2p.system.ids import NodeId
from p2p.system.tls import POOL_SUBJECT, certificate_id

SEND_PATH, FETCH_PATH = "/peer/token", "/peer/token/fetch"
REQUEST_SECONDS = 5.0


def receivers(cluster: Cluster) -> list[Member]:
    return [member for member in holders(cluster) if member.state.here]


def holders(cluster: Cluster) -> list[Member]:
    """The members that need the cluster token."""
    return [
        member for member in cluster.members() if member.node not in cluster.lock_out.nodes and not is_marked(member)
    ]


async def send(token: ClusterToken, access: AccessRecords, cluster: Cluster, node: str, new: str, serial: int) -> str:
    """Makes `node` store a token and apply the record with this serial. Returns why that failed, or ""."""
    try:
        if node == cluster.settings.node_id:
            await receive(token, access, cluster, new, serial)
        else:
            await pass_on(cluster, {"node": node, "token": new, "serial": serial}, through_anchors=True)
    except Refused as error:
        return f"{node} ({error.detail})"
    return ""


async def receive(token: ClusterToken, access: AccessRecords, cluster: Cluster, new: str, serial: int) -> None:
    """Stores a token that the leader's record confirms. Raises Refused."""
    if token.digests is None or token.digests["serial"] < serial:
        await access.refresh()
    digests = token.digests
    if digests is None or digests["serial"] < serial or digest(new) not in (digests["current"], *digests["pending"]):
        raise Refused(503, "the leader has not confirmed the token to it")
    try:
        await sealed_tokens.remember(token, cluster.settings.data_dir, new)
    except OSError as error:
        raise Refused(507, f"it cannot write {sealed_tokens.FILE}: {error.strerror}") from None


async def pass_on(cluster: Cluster, body: Mapping[str, Any], *, through_anchors: bool) -> None:
    """Sends the request to the node that it names, which may be outbound-only. Raises Refused."""
    node, why = NodeId(body["node"]), NO_ROUTE
    for address, _ in cluster.routes_to(node, open_tunnel=True):
        if address is None:
            return await _through_tunnel(cluster, node, body)
        if not through_anchors:
            break
        try:
            await cluster.peers.call("POST", address, SEND_PATH, body, seconds=REQUEST_SECONDS)
            return None
        except PeerRefused as error:
            why = error.detail
        except PeerUnreachable as error:
            why = str(error)
    raise Refused(503, why)


async def _through_tunnel(cluster: Cluster, node: NodeId, body: Mapping[str, Any]) -> None:
    headers, raw = [("Content-Type", "application/json")], json.dumps(body).encode()
    try:
        opening = cluster.tunnel.open(
            node, "POST", SEND_PATH, headers=headers, body=raw, timeout=REQUEST_SECONDS, only_trusted=True
        )
        async with await opening as response:
            if response.status != 200:
                raise Refused(503, f"it responds with {response.status}")
    except TunnelError as error:
        raise Refused(503, str(error)) from None


def may_fetch(node: str, certificate: Mapping[str, Any], removed: Mapping[str, Record]) -> bool:
    """Whether no removed host can have this certificate. That is stricter than the lock-out, which spares a
    certificate when in doubt: a member that is rejected here only needs the token from its operator."""
    names = {value for part in certificate.get("subject", ()) for key, value in part if key == "commonName"}
    if any(name.startswith(POOL_SUBJECT) for name in names):
        return False  # every machine that the pool has released may still have it
    its_id = certificate_id(certificate)
    return not any(
        its_id in (*record["certificates"], *record["shared"])
        or (record["locked"] and name in (node, *names))
        or (record["certificate"] == "unknown" and node not in names)
        for name, record in removed.items()
    )
