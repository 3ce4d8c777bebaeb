"""Raises an alert for each node that died unexpectedly, listing the GPUs and jobs that were lost with it.

The leader raises it when a worker or voter has been dead for one lease period. Nodes that left cleanly or are draining
get no alert, and spot or leaving nodes get one only while they are voters. The alert is cleared when the node returns,
when an operator drains it, removes its vote or clears the alert, or when gossip forgets the node after a day. Followers
track which deaths had an alert, so that a new leader does not repeat one that an operator cleared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, NamedTuple

from coordination.alert_catalogue import NODE_DEAD, AlertName
from coordination.alerts import AlertBook
from coordination.leader.dispatcher import Dispatcher
from coordination.wording import count
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import Member, State
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.monitoring.alerting.detectors.repair_lines import RepairLines
from p2p.system.ids import NodeId

MAX_SEPARATE = 20  # dead nodes that have an alert of their own; the others share one
SHARED_ALERT = NODE_DEAD.about("*")
REMEMBERED_SECONDS = 86_400.0  # lifetime of an alert about a node that gossip does not know, as after a full restart
PROBE_SECONDS = 2.0
PROBES_AT_ONCE = 20


class DeathKind(StrEnum):
    FROZEN = "frozen"
    ENDED = "ended"
    AWAY = "away"
    UNKNOWN = ""  # it has no address, or responds to everything except gossip


_IN_WORDS = {  # the problem and the remedy
    DeathKind.FROZEN: (
        "is frozen: its process has accepted connections without responding",
        "Resume its process, or kill it and start it again",
    ),
    DeathKind.ENDED: ("is dead: its machine responds, but no node has run there", "Start it again"),
    DeathKind.AWAY: (
        "is dead: its machine has not responded",
        "Check the machine and its network, then start the node again",
    ),
    DeathKind.UNKNOWN: ("is dead: no node has heard from it", "Start it again"),
}


class NodeDeath(NamedTuple):
    """`boot` identifies the node's process. It is "" if the node has not been seen since a full restart."""

    node: str
    boot: str


class DeadNodes:
    def __init__(
        self,
        cluster: Cluster,
        dispatcher: Dispatcher,
        alerts: AlertBook,
        repair: RepairLines | None = None,
        *,
        missed_after_seconds: float,
    ) -> None:
        self._cluster, self._dispatcher, self._alerts = cluster, dispatcher, alerts
        self._missed_after_seconds, self._repair = missed_after_seconds, repair
        self._gpus: dict[str, tuple[Any, str]] = {}  # by node: the hash of its resources, and a description of its GPUs
        self._jobs: dict[NodeDeath, int] = {}  # peak job count since it went silent, as leases may lapse first
        self._alerted: set[NodeDeath] = set()
        self._shared: set[NodeDeath] = set()  # the deaths in SHARED_ALERT
        self._had_copy: set[str] = set()  # voters and standbys when last seen alive; they may be replaced by now
        self.how_gone: Mapping[tuple[str, str], DeathKind] = {}  # set by the health monitor

    def members(self) -> list[Member]:
        return self._cluster.members()

    def look(self, now_ms: int) -> None:
        """Raises and clears alerts if this node leads."""
        members = {member.node: member for member in self._cluster.members()}
        self._note_gpus(members.values())
        self._had_copy = {
            node
            for node, member in members.items()
            if (member.meta.get("copy") if member.state is State.ALIVE else node in self._had_copy)
        }
        if self._repair is not None:
            self._repair.note(members.values())
        standing = {row["alert"]: row for row in self._alerts.as_json() if row["source"] == NODE_DEAD.source}
        dead = dict(self._dead(members))
        self._alerted = {death for death in self._alerted if death in dead}
        self._alerted |= {death for death in dead if NODE_DEAD.about(death.node) in standing}
        if not self._dispatcher.leads:
            self._jobs, self._shared = {}, set()
            return
        silent = {NodeDeath(member.node, member.boot) for member in members.values() if member.state is State.SUSPECT}
        self._jobs = {death: max(self._jobs.get(death, 0), self._jobs_of(death.node)) for death in silent | dead.keys()}
        if SHARED_ALERT not in standing:  # an operator may have cleared it
            self._alerted |= self._shared & dead.keys()
        breaches = self._remaining(standing, dead, now_ms)
        new = [
            death
            for death, age in dead.items()
            if death not in self._alerted
            and age >= self._missed_after_seconds
            and self._is_missed(death.node, members.get(NodeId(death.node)))
            and not self._is_expected(death, members.get(NodeId(death.node)))
        ]
        separate = max(MAX_SEPARATE - len(standing), 0) if SHARED_ALERT not in standing else 0
        for death in new[:separate]:
            breaches[NODE_DEAD.about(death.node)] = self._message(death, now_ms - round(dead[death] * 1000))
        self._alerted.update(new[:separate])
        self._shared = set(new[separate:])
        if self._shared:
            names = ", ".join(sorted(death.node for death in self._shared)[:MAX_SEPARATE])
            more = ", …" if len(self._shared) > MAX_SEPARATE else ""
            breaches[SHARED_ALERT] = f"{len(self._shared)} more nodes are dead: {names}{more}"
        self._alerts.reconcile(NODE_DEAD.source, breaches, now_ms)

    def _remaining(
        self, standing: dict[str, dict[str, Any]], dead: Collection[NodeDeath], now_ms: int
    ) -> dict[AlertName, str]:
        """The active alerts that still apply, with their messages unchanged."""
        members = {member.node: member for member in self._cluster.members()}
        alive = members.keys() - {death.node for death in dead}
        deaths = {death.node: death for death in dead}
        found = {}
        for name, row in standing.items():
            node = name.removeprefix(NODE_DEAD.name)
            forgotten = node not in deaths and now_ms / 1000 - row["since"] >= REMEMBERED_SECONDS
            expected = self._is_expected(deaths.get(node, NodeDeath(node, "")), members.get(NodeId(node)))
            if name != SHARED_ALERT and node not in alive and not forgotten and not expected:
                found[NODE_DEAD.about(node)] = row["message"]
        return found

    def _dead(self, members: dict[NodeId, Member]) -> Iterator[tuple[NodeDeath, float]]:
        """Each dead node, and for how many seconds it has been dead."""
        for member in members.values():
            if member.state is State.DEAD:
                yield NodeDeath(member.node, member.boot), self._cluster.last_seen_age(member.node) or 0.0
        for voter in self._cluster.voting():
            if NodeId(voter) not in members:
                yield NodeDeath(voter, ""), self._dispatcher.led_for_seconds()

    def _is_missed(self, node: str, member: Member | None) -> bool:
        """Whether the node held a copy of the queue or ran jobs. Any other node that announces a copy was removed
        before it died."""
        if node in self._cluster.voting() or node in self._had_copy:
            return True
        worked = member is not None and ("caps" in member.meta or node in self._dispatcher.leases.seen_at)
        return worked and member is not None and not member.meta.get("copy")

    def _is_expected(self, death: NodeDeath, member: Member | None) -> bool:
        short_lived = member is not None and (member.meta.get("spot") or member.meta.get("leaving"))
        if short_lived and death.node not in self._cluster.voting():
            return True
        mark = self._dispatcher.maintenance.marks.get(death.node)
        return death in self._cluster.given_up or (mark is not None and bool(mark.draining))

    # -- what was lost with a node ----------------------------------------------------------------------------------

    def _note_gpus(self, members: Collection[Member]) -> None:
        """Caches the description of each node's GPUs, because gossip drops it when the node dies."""
        known = {member.node for member in members}
        self._gpus = {node: described for node, described in self._gpus.items() if NodeId(node) in known}
        for member in members:
            caps = member.meta.get("caps")
            if member.state is State.ALIVE and self._gpus.get(member.node, (None, ""))[0] != caps:
                found = self._cluster.capabilities_of(member.node)
                if found is not None:
                    models = [str(gpu.get("model", "")) for gpu in found.get("gpus") or ()]
                    self._gpus[member.node] = (caps, _in_words(models))

    def _gpus_of(self, node: str) -> str:
        """Uses the node's gossip or, if it died too early for that, the capacity that it reported to this leader."""
        capacity = self._dispatcher.rounds.capacities.get(node)
        gpus = self._gpus.get(node)
        if gpus is not None or capacity is None:
            return gpus[1] if gpus is not None else ""
        return _in_words(gpu.model for gpu in (capacity.total or capacity.free).gpus)

    def _jobs_of(self, node: str) -> int:
        return len(self._dispatcher.leases.by_worker.get(node, {}))

    def _message(self, death: NodeDeath, since_ms: int) -> str:
        node, jobs = death.node, self._jobs[death]
        since = datetime.fromtimestamp(since_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M UTC")
        vote = "its vote" if node in self._cluster.voting() else ""
        lost = [part for part in (vote, self._gpus_of(node)) if part]
        losses = f" The cluster lost {' and '.join(lost)}." if lost else ""
        losses += f" The node was running {count(jobs, 'job')} at the time." if jobs else ""
        how = self.how_gone.get(death, DeathKind.UNKNOWN)
        says, fix = _IN_WORDS[how]
        line = ""
        if self._repair is not None:
            line = self._repair.wake(node) if how is DeathKind.FROZEN else self._repair.start(node)
        return (
            f"node {node} {says} since {since}.{losses} {fix}{f': {line}' if line else ''}; "
            f"if it is no longer needed: p2pctl cluster alerts clear {NODE_DEAD.about(node)}"
        )


def _in_words(models: Iterable[str]) -> str:
    """``4 GPUs (NVIDIA H100, NVIDIA L4)``; empty if there are none."""
    found = list(models)
    named = ", ".join(sorted(set(found) - {""}))
    return count(len(found), "GPU") + (f" ({named})" if named else "") if found else ""


class DeadNodeProbe:
    """Determines once whether a dead node's process is frozen or has exited, or its machine is unreachable.

    Gossip cannot distinguish these, but a TCP connection can: the kernel accepts it for a process that is stopped,
    swapped out or blocked on a disk, and refuses it if no process listens. `how` holds the results by (id, boot).
    """

    def __init__(self, peers: PeerClient) -> None:
        self._peers = peers
        self.how: dict[tuple[str, str], DeathKind] = {}

    async def look(self, members: Iterable[Member]) -> None:
        dead = {(str(m.node), m.boot): m.address for m in members if m.state is State.DEAD}
        self.how = {key: gone for key, gone in self.how.items() if key in dead}
        new = [key for key in dead if key not in self.how][:PROBES_AT_ONCE]
        found = await asyncio.gather(*(self._ask(dead[key]) for key in new))
        self.how |= dict(zip(new, found, strict=True))

    async def _ask(self, address: str | None) -> DeathKind:
        if address is None:
            return DeathKind.UNKNOWN
        host, _, port = address.rpartition(":")
        try:
            async with asyncio.timeout(PROBE_SECONDS):
                _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
            writer.close()
        except ConnectionRefusedError:
            return DeathKind.ENDED
        except (OSError, ValueError):  # TimeoutError is an OSError
            return DeathKind.AWAY
        try:
            await self._peers.call("GET", address, "/health", seconds=PROBE_SECONDS)
        except PeerRefused:
            return DeathKind.UNKNOWN
        except PeerUnreachable as error:
            return DeathKind.FROZEN if error.sent else DeathKind.UNKNOWN
        return DeathKind.UNKNOWN
