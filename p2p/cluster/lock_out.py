"""The removed nodes, with which this node does not communicate.

They are access records of the kind `KIND`, by node id, which the leader writes (`p2p.access.removal`):

    locked         false once the name may be used again with another certificate
    removed_at     unix seconds
    by             who removed it, if that is known
    address        where it listened
    certificates   the ids (`p2p.system.tls.certificate_id`) of its certificates that are locked out
    shared         those that are not, because other nodes use them too
    certificate    the outcome for its last certificate: "locked", "shared", "unknown", or null with the token's CA

Requests from these nodes are rejected. None are sent to them either, because each request carries the cluster token.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import aiohttp

from p2p.cluster.membership.member import Member

KIND = "removed_node"
REMOVED = "(removed node)"  # the `field` of the 403 that a removed node gets


class RemovedNodeGuard:
    """Change it only on the event loop."""

    def __init__(self) -> None:
        self.members: Callable[[], Iterable[Member]] = tuple  # the nodes that gossip knows
        self.nodes: frozenset[str] = frozenset()
        self.certificates: Mapping[str, str] = {}  # the removed node, by the id of its certificate
        self._addresses: frozenset[str] = frozenset()
        self.changing = asyncio.Lock()  # held by the leader while it removes or readmits a node

    def update(self, records: Mapping[str, Mapping[str, Any]]) -> None:
        self.nodes = frozenset(node for node, record in records.items() if record["locked"])
        self.certificates = {
            certificate: node for node, record in records.items() for certificate in record["certificates"]
        }
        self._addresses = frozenset(filter(None, (records[node]["address"] for node in self.nodes)))

    def why_rejected(self, node: str, certificate: str) -> str | None:
        """The reason and the remedy, as a clause that can follow the node's name. None if it is not locked out."""
        if node in self.nodes:
            return f"it was removed from the cluster. Stop it, or to let it back in: p2pctl nodes readmit {node}"
        if (owner := self.certificates.get(certificate)) is not None:
            return f"it has the certificate of the removed node {owner}. Stop it, or give it a new certificate"
        return None

    def bars(self, address: str) -> bool:
        """Whether a removed node listened at this address, and no running member has taken the address over."""
        return address in self._addresses and not any(
            member.address == address and member.state.here and member.node not in self.nodes
            for member in self.members()
        )

    async def guard(self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        """A middleware for aiohttp's client."""
        if self._addresses and self.bars(request.url.raw_authority):
            raise aiohttp.ClientConnectionError("the node at this address was removed from the cluster")
        return await send(request)
