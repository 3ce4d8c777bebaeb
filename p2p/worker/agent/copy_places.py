"""Chooses the node that gets the copy of an attempt's snapshots, so that few bytes are sent now and at a restore.

A node that has the previous snapshot has most of the next one. Otherwise a gang's member prefers a node outside the
gang: that node may replace a lost member, and its copy survives the loss of any member. It takes the copies of at most
`SHARDS_PER_NODE` members, because they share its link. The other members use the next member's node.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b

from coordination.errors import OutcomeUnknown, Refused
from p2p.filestore.copy_targets import transience
from p2p.filestore.node_files import NodeFiles
from p2p.worker.local_job import LocalJob

SHARDS_PER_NODE = 2


async def near(files: NodeFiles, job: LocalJob, previous: Collection[str]) -> list[str]:
    """For `NodeFiles.replicate`. `previous` are the nodes that have the attempt's previous snapshot."""
    risks = files.peers.staying()
    if warm := [node for node in previous if node != files.node and node in risks]:
        return warm
    members = (member for snapshot in job.spec.snapshots[:1] for member in snapshot["members"])
    for root in (member["root"] for member in members if member["rank"] == job.rank):
        with suppress(Refused, OutcomeUnknown):
            holders = (await files.leader.holders([root])).get(root, ())
            warm = [node for node in holders if node != files.node and node in risks]
    if job.nodes == 1:
        return warm
    hosts = job.spec.gang["members"] if job.spec.gang else [member["worker"] for member in job.spec.members]
    ranked = _ranked(job.id, job.rank, hosts, risks)
    return [node for node in ranked if node in warm][:1] or ranked[:1]


def _ranked(job: str, rank: int, hosts: Sequence[str], risks: Mapping[str, int]) -> list[str]:
    """The nodes for a member's copy, the best first. All members order the nodes outside the gang alike."""

    def order(node: str) -> tuple[int, bytes]:
        return transience(risks[node]), blake2b(f"{job} {node}".encode(), digest_size=8).digest()

    outside, mine = sorted(risks.keys() - set(hosts), key=order), rank // SHARDS_PER_NODE
    fellows = [node for node in (*hosts[rank + 1 :], *hosts[:rank]) if node in risks]
    return [*outside[mine:], *fellows, *outside[:mine]]
