"""The addresses of other nodes for file transfers: direct, or through an outbound-only node's anchors."""

from __future__ import annotations

import http.client
import ssl
from collections.abc import Callable, Container, Iterable
from dataclasses import replace

from coordination.errors import InvalidInput
from coordination.http.endpoint import Endpoint, bearer
from coordination.http.link import DIRECT, Address, address
from coordination.http.pool import ConnectionPool
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import Member, State
from p2p.cluster.membership.untrusted import is_marked
from p2p.cluster.refused_nodes import ASKER
from p2p.cluster.state_durations import is_leaving


class PeerAddresses:
    """`here` is this node's local HOST:PORT. The `untrusted_nodes` are never among the other nodes.

    If this node `is_untrusted`, it cannot use a tunnel. It reaches the nodes that have an address, and they relay its
    downloads from the others.
    """

    def __init__(
        self,
        cluster: Cluster,
        *,
        node: str,
        here: str,
        token: str | None,
        tls: ssl.SSLContext | None,
        untrusted_nodes: Callable[[], Container[str]] = tuple,
        is_untrusted: bool = False,
    ) -> None:
        self._untrusted_nodes, self.is_untrusted = untrusted_nodes, is_untrusted
        self._cluster, self._node, self._here, self._tls = cluster, node, here, tls
        self._pool = ConnectionPool()
        # All addresses share these, so that a long transfer follows a rotation of the token.
        self._own_headers = {ASKER: node, **bearer(token)}
        self._headers = self._own_headers if is_untrusted else {**self._own_headers, DIRECT: "1"}

    def use_token(self, token: str | None) -> None:
        self._own_headers |= bearer(token)
        self._headers |= bearer(token)

    def others(self) -> list[str]:
        """The other nodes that are alive."""
        return [str(member.node) for member in self.partners() if member.state is State.ALIVE]

    def partners(self) -> list[Member]:
        """The other members with which this node exchanges files. Gossip may mark an untrusted node before this node
        has its record."""
        untrusted = self._untrusted_nodes()
        members = [
            member for member in self._cluster.members() if member.node != self._node and member.node not in untrusted
        ]
        if self.is_untrusted:
            return [member for member in members if member.address]
        return [member for member in members if not is_marked(member)]

    def staying(self) -> set[str]:
        """This node and the `others`, without those that are leaving."""
        nodes = {self._node, *self.others()}
        return {
            str(member.node) for member in self._cluster.members() if member.node in nodes and not is_leaving(member)
        }

    def to(self, nodes: Iterable[str]) -> list[Address]:
        """The addresses of those of these nodes that are not dead, except this one, grouped by node."""
        here = {str(member.node) for member in self.partners() if member.state.here}
        return [candidate for node in dict.fromkeys(nodes) if node in here for candidate in self._to(node)]

    def own(self) -> Address:
        """This node's client-facing address, which relays to other nodes and falls back to the archive."""
        return replace(self._address(self._node, self._here), headers=self._own_headers)

    def _to(self, node: str) -> list[Address]:
        routes = self._cluster.routes_to(node)
        # A transfer runs on a thread, so it reaches the tunnel to this node through this node's own API.
        return [self._address(node, route.address or self._here, route.prefix) for route in routes]

    def _address(self, node: str, host_and_port: str, prefix: str = "") -> Address:
        tls = None if host_and_port == self._here and self.is_untrusted else self._tls
        plain = address(node, host_and_port, token=None, tls=tls, prefix=prefix)
        pool = self._pool

        def connect() -> http.client.HTTPConnection:
            try:
                return pool.take(Endpoint.parse(f"{'https' if tls else 'http'}://{host_and_port}", tls), plain.connect)
            except InvalidInput as error:
                raise OSError(error.detail) from None

        return replace(plain, connect=connect, headers=self._headers, release=pool.give_back, was_stale=pool.was_stale)
