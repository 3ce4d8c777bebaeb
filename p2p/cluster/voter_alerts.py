"""Alerts that need an operator: a majority of the voters' disks is lost, or copies of the queue differ."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence

from coordination.alert_catalogue import DIVERGED, VOTES_LOST, AlertName
from p2p.cluster.membership.member import Member
from p2p.raft.driver import View
from p2p.raft.quorum import majority
from p2p.system.ids import DiskId, NodeId, VoterId, disk_of, node_of

log = logging.getLogger(__name__)


class VoterAlerts:
    """Calls `alert` only when a message changes. An empty message clears the alert."""

    def __init__(self, me: VoterId, alert: Callable[[AlertName, str], None]) -> None:
        self._me, self._alert = me, alert
        self._raised: dict[str, str] = {}  # by name: the newest message

    def check_votes(self, leader: NodeId | None, voters: Sequence[VoterId], members: Iterable[Member]) -> None:
        """Without a leader, checks whether a majority of the disks is gone, in which case waiting cannot help."""
        message = ""
        if leader is None:
            disks = {m.node: m.disk for m in members if m.state.here} | {node_of(self._me): disk_of(self._me)}
            message = votes_lost(voters, disks)
        self._update(VOTES_LOST.name, message)

    def check_queues(self, view: View) -> None:
        """On the leader, checks that equal journals have produced equal queues."""
        copies = {node_of(f.voter): f.agrees for f in view.followers if f.voter in view.config.everyone}
        self._update(DIVERGED.name, queues_differ(node_of(self._me), copies))

    def _update(self, name: AlertName, message: str) -> None:
        if message == self._raised.get(name, ""):
            return
        self._raised[name] = message
        if message:
            log.critical(message)
        self._alert(name, message)


def votes_lost(voters: Sequence[VoterId], disks: Mapping[NodeId, DiskId]) -> str:
    """The alert message if too many voters now run on other disks to elect a leader, or else ""."""
    lost = sorted(node_of(voter) for voter in voters if disks.get(node_of(voter), disk_of(voter)) != disk_of(voter))
    if not lost or len(voters) - len(lost) >= majority(len(voters)):
        return ""
    return (
        f"no leader can be elected: {', '.join(lost)} of {len(voters)} voters came back on other disks (adopted "
        "copies or blank ones), which have no vote. Stop all nodes, run p2pctl cluster recover on the one with the "
        "newest entries, and let the others join it with empty data directories"
    )


def queues_differ(me: NodeId, copies: Mapping[NodeId, bool | None]) -> str:
    """The alert message if copies differ from the leader's, or else "". Blames copies only if a majority agrees."""
    other = sorted(node for node, agrees in copies.items() if agrees is False)
    same = sorted([me, *(node for node, agrees in copies.items() if agrees)])
    unknown = sorted(node for node, agrees in copies.items() if agrees is None)
    if not other:
        return ""
    message = f"the queue of {', '.join(other)} differs from that of {', '.join(same)}, though the journals are equal"
    if 2 * len(same) > len(copies) + 1:
        return f"{message}: {', '.join(other)} went wrong"
    wait = f"; {', '.join(unknown)} cannot be compared yet" if unknown else ""
    return f"{message}: it is not known which one went wrong{wait}"
