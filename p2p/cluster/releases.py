"""Which members run the previous release, judged by the level that they announce (`coordination.releases`)."""

from __future__ import annotations

from coordination.leader.voters import UPGRADED, Voters
from coordination.releases import LEVEL
from p2p.cluster.cluster import Cluster
from p2p.cluster.outdated_nodes import level_of
from p2p.system.ids import NodeId, node_of


def voters_of(cluster: Cluster) -> Voters:
    """The leader's answer to whether all voters run this release."""
    if cluster.least_level(LEVEL) >= LEVEL:
        return UPGRADED
    return Voters(are_upgraded=False, outdated=tuple(voters_below(cluster, LEVEL)))


def is_below(cluster: Cluster, node: str | None, level: int) -> bool:
    """Whether this node is known to announce a lower level."""
    member = cluster.gossip.member(NodeId(node)) if node is not None else None
    return member is not None and level_of(member) < level


def voters_below(cluster: Cluster, level: int) -> list[str]:
    """Voters and learners known to announce a lower level. A node without a copy knows only the running ones."""
    if cluster.has_copy():
        voters = [node_of(voter) for voter in cluster.view().config.everyone if voter != cluster.me]
    else:
        voters = [member.node for member in cluster.members() if member.state.here and member.meta.get("copy")]
    return sorted(node for node in voters if is_below(cluster, node, level))
