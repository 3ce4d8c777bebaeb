"""Decides whether a blank node (one without a cluster) founds a cluster, joins one or waits. Pure.

The node queries its --peers and every address that they name. If any belongs to a cluster, the node joins it. If all
are blank and reachable, the first by priority and id founds the cluster once all others confirm that they see the same
nodes. Otherwise the node waits, because founding while a peer is unreachable could create a second cluster.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, NamedTuple

from coordination.findings import readiness
from p2p.raft.election.rank import order
from p2p.system.ids import ClusterId, DiskId, NodeId, voter_id


@dataclass(frozen=True, slots=True, kw_only=True)
class BootstrapHello:
    """A node's description of itself. `addresses` are its --peers."""

    node: NodeId
    disk: DiskId
    cluster: ClusterId
    priority: int
    addresses: tuple[str, ...]
    version: str
    protocol: int
    time_ms: int
    dialable: bool = True
    votes: bool = True  # False: it may never vote

    def to_wire(self) -> dict[str, Any]:
        """The body of ``/peer/hello``."""
        return {
            "node": self.node, "disk": self.disk, "cluster": self.cluster, "priority": self.priority,
            "addresses": list(self.addresses), "version": self.version, "protocol": self.protocol,
            "time_ms": self.time_ms, "dialable": self.dialable, "votes": self.votes,
        }  # fmt: skip

    @classmethod
    def from_wire(cls, wire: Any) -> BootstrapHello:
        """Raises KeyError or TypeError for malformed input."""
        known = {field.name: wire[field.name] for field in fields(cls)}
        addresses = known["addresses"]
        texts = (known["node"], known["disk"], known["cluster"], known["version"], *addresses)
        numbers = (known["priority"], known["protocol"], known["time_ms"])
        if not (all(isinstance(text, str) for text in texts) and all(isinstance(number, int) for number in numbers)):
            raise TypeError("not a hello")
        return cls(**{**known, "addresses": tuple(addresses), "dialable": bool(known["dialable"])})


class WaitForPeers(NamedTuple):
    why: str
    code: str = readiness.NO_CLUSTER


class JoinCluster(NamedTuple):
    """A cluster exists: join it through these addresses."""

    cluster: ClusterId
    through: tuple[str, ...]


class FoundCluster(NamedTuple):
    """Found a cluster once all `others` (addresses) confirm that they see `members`."""

    members: tuple[tuple[NodeId, DiskId], ...]
    others: tuple[str, ...]


class RefuseToForm(NamedTuple):
    """The peers cannot form one cluster until an operator intervenes."""

    why: str
    code: str = readiness.NO_CLUSTER


Decision = WaitForPeers | JoinCluster | FoundCluster | RefuseToForm
MAX_CLOSURE = 128


def members_seen(me: BootstrapHello, replies: Mapping[str, BootstrapHello | str]) -> tuple[tuple[NodeId, DiskId], ...]:
    """The nodes reached, including this one, sorted so that the tuples of different nodes are comparable."""
    found = {(me.node, me.disk)} | {(h.node, h.disk) for h in replies.values() if isinstance(h, BootstrapHello)}
    return tuple(sorted(found))


def to_ask(me: BootstrapHello, replies: Mapping[str, BootstrapHello | str]) -> set[str]:
    """The --peers of this node and of those that replied."""
    wanted = set(me.addresses)
    for hello in replies.values():
        if isinstance(hello, BootstrapHello):
            wanted |= set(hello.addresses)
    return wanted


def too_many(me: BootstrapHello, replies: Mapping[str, BootstrapHello | str]) -> bool:
    return len(to_ask(me, replies)) > MAX_CLOSURE


def are_all_blank(me: BootstrapHello, replies: Mapping[str, BootstrapHello | str]) -> bool:
    """Whether every peer has replied and none has a cluster, so that one of them is about to found one."""
    hellos = {address: hello for address, hello in replies.items() if isinstance(hello, BootstrapHello)}
    return to_ask(me, replies) <= hellos.keys() and not any(hello.cluster for hello in hellos.values())


def decide(me: BootstrapHello, replies: Mapping[str, BootstrapHello | str]) -> Decision:
    """`replies` maps each address to its reply, or to the reason why there was none."""
    hellos = {address: hello for address, hello in replies.items() if isinstance(hello, BootstrapHello)}
    others = {address: hello for address, hello in hellos.items() if hello.disk != me.disk}
    clusters = sorted({hello.cluster for hello in others.values() if hello.cluster})
    if len(clusters) > 1:
        return RefuseToForm(
            f"the peers belong to {len(clusters)} clusters ({', '.join(clusters)}), which never merge: "
            "name the nodes of one in --peers",
            readiness.WRONG_CLUSTER,
        )
    if clusters:
        return JoinCluster(clusters[0], tuple(sorted(a for a, hello in others.items() if hello.cluster)))
    twins = next((hello for hello in others.values() if hello.node == me.node), None)
    if twins is not None:
        return RefuseToForm(f"another node has the id {me.node} too: give one of them another --node-id")
    if too_many(me, replies):
        return RefuseToForm(
            f"the peers name more than {MAX_CLOSURE} addresses: name the same few in --peers everywhere"
        )
    unasked = to_ask(me, replies) - set(hellos)
    if unasked:
        address = sorted(unasked)[0]
        why = replies.get(address, "not queried yet")
        more = f" and {len(unasked) - 1} more" if len(unasked) > 1 else ""
        return WaitForPeers(f"no peer belongs to a cluster yet, and {address}{more} cannot be reached ({why})")
    if not me.dialable and not others:
        return WaitForPeers("no other node is running yet, and this node cannot be dialled")
    candidates = [hello for hello in (me, *others.values()) if hello.dialable and hello.votes]
    if not candidates:
        return WaitForPeers("no running node can both vote and be dialled: start one without --no-voter")
    founder = max(candidates, key=lambda hello: order(hello.priority, voter_id(hello.node, hello.disk)))
    if founder.disk != me.disk:
        return WaitForPeers(f"{founder.node} will found the cluster", readiness.JOINING)
    return FoundCluster(members_seen(me, replies), tuple(sorted(others)))


def confirms(
    me: BootstrapHello, replies: Mapping[str, BootstrapHello | str], members: tuple[tuple[NodeId, DiskId], ...]
) -> str:
    """Returns this node's objection to a cluster of these members, or "" if it agrees."""
    if me.cluster:
        return f"{me.node} belongs to cluster {me.cluster}"
    if (me.node, me.disk) not in members:
        return f"{me.node} is not among the nodes"
    mine = members_seen(me, replies)
    if mine != members:
        return f"{me.node} sees {', '.join(node for node, _ in mine)}"
    if too_many(me, replies):
        return f"{me.node} knows of more than {MAX_CLOSURE} addresses"
    unasked = to_ask(me, replies) - {a for a, hello in replies.items() if isinstance(hello, BootstrapHello)}
    return f"{me.node} cannot reach {sorted(unasked)[0]}" if unasked else ""
