"""Describes the members as holders and targets of copies, for `coordination.scheduling.copies`."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Collection, Mapping
from typing import Any

from coordination.http.link import NOT_NOW, LinkBroken, LinkRefused
from coordination.scheduling.copies import ESTABLISHED, LEAVING, NEW, POOL, SPOT, CopyNode, StorageNodes
from coordination.scheduling.space import shortage
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import Member, State
from p2p.cluster.state_durations import is_leaving
from p2p.filestore.fetching import slowness
from p2p.filestore.peer_addresses import PeerAddresses
from p2p.system.ids import NodeId

ESTABLISHED_SECONDS = 3600.0
SPACE_SECONDS = 60.0  # how long another node's reported free space stays valid
SILENCE_SECONDS = 120.0  # failed requests that are further apart belong to different absences


def copy_node(member: Member, now: float) -> CopyNode:
    """What gossip says about a member. One that names no machine counts as a machine of its own."""
    machine = member.meta.get("machine") or f"of {member.node}"
    return CopyNode(str(machine), _risk_of(member, now), zone=str(member.meta.get("zone") or ""))


def _risk_of(member: Member, now: float) -> int:
    if is_leaving(member):
        return LEAVING
    if member.meta.get("spot"):
        return POOL if member.meta.get("pool") else SPOT
    return ESTABLISHED if now - member.started_ms / 1000 >= ESTABLISHED_SECONDS else NEW


class CopyTargets:
    """The fleet as this node sees it when it sends a tree. Use on the event loop.

    Finding the sites costs too much for every job. The nodes that this node has measured as far therefore stand for all
    other sites, unless this node has a `zone`.
    """

    def __init__(self, cluster: Cluster, peers: PeerAddresses, node: str) -> None:
        self._cluster, self._peers, self._node = cluster, peers, node
        self._free_on: dict[str, tuple[int | None, float]] = {}  # the free space of other nodes, and when it was heard
        self._silent: dict[str, tuple[float, float]] = {}  # when requests to a node began to fail, and last failed
        self._fleets: dict[int, StorageNodes] = {}  # by size

    def note_response(self, node: str, response: Mapping[str, Any]) -> None:
        self._silent.pop(node, None)
        if "free_bytes" in response:
            self._free_on[node] = response["free_bytes"], time.monotonic()

    def note_failure(self, node: str, error: LinkBroken | LinkRefused) -> None:
        """Gossip needs some seconds to notice an absence, and a node that is cut off suspects no other."""
        now = time.monotonic()
        if isinstance(error, LinkBroken) or error.status == NOT_NOW:
            since, last = self._silent.get(node, (now, now))
            self._silent[node] = since if now - last < SILENCE_SECONDS else now, now

    def fleet(self, size_bytes: int = slowness.TYPICAL_BYTES) -> StorageNodes:
        """This node and the live others, for a tree of this size. The copies of one turn of the event loop share the
        result, which costs more than adding to a bundle."""
        if size_bytes not in self._fleets:
            self._fleets[size_bytes] = StorageNodes(self._nodes(size_bytes))
            asyncio.get_running_loop().call_soon(self._fleets.pop, size_bytes)
        return self._fleets[size_bytes]

    def _nodes(self, size_bytes: int) -> dict[str, CopyNode]:
        others, now = self._peers.others(), time.time()
        links = slowness.of_targets(self._cluster.network, others, size_bytes)
        members = {str(member.node): member for member in self._cluster.members()}
        own = copy_node(members[self._node], now)._replace(accepts_copies=False) if self._node in members else None
        nodes = {self._node: own} if own is not None else {}
        for name, link in links.items():
            site = "elsewhere" if link.is_far and not (own and own.zone) else ""
            nodes[name] = copy_node(members[name], now)._replace(
                site=site, shortage=self._shortage(name), slowness=link
            )
        return nodes

    def after_departure(self, staying: Collection[str]) -> StorageNodes:
        """The fleet with its sites, in which all nodes but these are leaving."""
        sites = self._cluster.sites()
        return StorageNodes(
            {
                name: node._replace(site=sites.get(name, ""), risk=node.risk if name in staying else LEAVING)
                for name, node in self.fleet().nodes.items()
            }
        )

    def _shortage(self, node: str) -> int:
        free_bytes, at = self._free_on.get(node, (None, 0.0))
        return shortage(free_bytes) if time.monotonic() - at < SPACE_SECONDS else 0

    def absent(self) -> dict[str, float]:
        """The nodes that do not respond and may return, each with the seconds since it last did. A node that has left
        or was removed does not return, and neither does a pool's."""
        now, members = time.monotonic(), {str(member.node): member for member in self._peers.partners()}
        self._silent = {node: times for node, times in self._silent.items() if node in members}
        absent = {node: now - since for node, (since, _) in self._silent.items()}
        for node, member in members.items():
            if member.state is not State.ALIVE:
                absent[node] = self._cluster.last_seen_age(NodeId(node)) or 0.0
            if is_leaving(member) or (member.meta.get("pool") and not member.state.here):
                absent.pop(node, None)
        # After a restart, the journal names other nodes before gossip has found them.
        unknown = self._cluster.nodes_with_journal() - {member.node for member in self._cluster.members()}
        absent |= dict.fromkeys(unknown - {self._node}, math.inf)
        return {node: seconds for node, seconds in absent.items() if node not in self._cluster.lock_out.nodes}
