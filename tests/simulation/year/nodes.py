"""A leader of the learning simulation, with the real loops that copy files, free space and raise alerts."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from config.settings import Settings
from coordination.alerts import AlertBook
from coordination.daemon_types import DaemonState, DaemonType
from coordination.events import Event, EventBus
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring.queue_stats import QueueStats
from coordination.leader.space.file_expiry import FileExpiry
from coordination.operations import Operations
from coordination.queue.versions.keeping import Trimmed
from p2p.cluster.membership.member import Member, State
from p2p.loops.file_alerts import FileAlertsLoop
from p2p.loops.file_copies import FileCopiesLoop
from p2p.monitoring.alerting.health_monitor import HealthMonitorLoop
from p2p.monitoring.history.recorder import FleetHistoryLoop
from p2p.monitoring.history.troubles import CurrentTroubles, NodeAlerts
from tests.simulation.copies.views import SETTINGS
from tests.simulation.copies.world import MB
from tests.simulation.learning import leaders
from tests.simulation.learning.journal import Journal
from tests.simulation.learning.world import World
from tests.simulation.year.disks import Disks

NAME = "leader"  # it has no disk of its own


@dataclass
class Followers:
    """What the other voters know of the last leader. `alerts` stands for the copies that `AlertWatchLoop` makes."""

    alerts: list[Any] = field(default_factory=list)
    led_until_ms: int = 0


class Node(leaders.Node):
    def __init__(self, disks: Disks, settings: Settings, followers: Followers, world: World, journal: Journal) -> None:
        super().__init__(world, journal)
        self._disks, self._journal, self._followers = disks, journal, followers
        dispatcher, clock, peers = self.dispatcher, world.loop.time, _Peers(disks, settings.data_dir, self.dispatcher)
        self.alerts = alerts = AlertBook(EventBus(), calm_seconds=settings.alerts.calm_seconds, monotonic=clock)
        self._stats = stats = QueueStats(lambda: journal.state.pending_total, world.loop.now_ms)
        self._unsubscribe = journal.bus.subscribe(self._on_events, joined=True)
        operations = Operations(
            dispatcher, self.populator, _DAEMONS, alerts, settings.health, _nothing, self.scheduler, queue_stats=stats
        )
        self.applier = operations.applier
        dispatcher.members = lambda: list(disks.nodes)
        dispatcher.hooks.trimmed.append(self._discard)
        expiry = FileExpiry(dispatcher, SETTINGS.copies)
        file_alerts = FileAlertsLoop(peers, dispatcher, alerts, node=NAME, expiry=expiry, monotonic=clock)
        file_alerts._alive = lambda: set(peers.others()) or {NAME}  # or the leader would count as an endless disk
        troubles = CurrentTroubles(
            dispatcher,
            alerts,
            NAME,
            pauses=self.populator.pauses,
            failures=self.populator.failures,
            ask_nodes=_no_alerts,
            absent_seconds=lambda _: None,
        )
        tick = world.scenario.tick_seconds
        self._history = FleetHistoryLoop(dispatcher, troubles, follows=lambda: False, interval_seconds=tick)
        self.start(
            self._history,
            FileCopiesLoop(peers, dispatcher, peers, NAME, monotonic=clock),
            file_alerts,
            HealthMonitorLoop(operations, dispatcher, alerts, EventBus(), _DEAD_NODES, _PROBE, _PROBE, settings),
        )

    async def lead(self) -> None:
        self._history.led_until_ms = self._followers.led_until_ms
        await super().lead()
        self.alerts.replace_shadow(self._followers.alerts)
        self.alerts.on_leadership_gained(self.dispatcher.now_ms())

    def step_down(self) -> None:
        super().step_down()
        self._followers.alerts, self._followers.led_until_ms = self.alerts.shared(), self.dispatcher.now_ms()
        self.alerts.on_leadership_lost()

    def crash(self) -> None:
        super().crash()
        self._unsubscribe()

    def _on_events(self, events: list[tuple[int, Event]]) -> None:
        """All nodes share one bus. This method ends `memory_by_owner` before it reaches the other nodes."""
        self._stats.on_events(events)

    def _discard(self, trimmed: Trimmed) -> None:
        """As `OldTrees.discard`. An absent node deletes its copy later."""
        roots = set(trimmed.roots) - self._journal.reader.files.needed(trimmed.roots)
        for disk in self._disks.existing():
            self._disks.remove(roots if disk.is_up else (), disk)


class _Peers:
    """Stands for the leader's `NodeFiles` and its `Cluster`."""

    settings = SETTINGS
    network = SimpleNamespace(links_of=lambda node: SimpleNamespace(download_rate=None))

    def __init__(self, disks: Disks, folder: Path, leader: Dispatcher) -> None:
        self._leader = leader
        self._disks, self.store = disks, SimpleNamespace(folder=folder, used_bytes=0)

    def members(self) -> list[Member]:
        return [
            Member(disk.name, "", "", "", None, 0, 0, State.ALIVE if disk.is_up else State.DEAD)
            for disk in self._disks.nodes.values()
        ]

    def others(self) -> list[str]:
        return [disk.name for disk in self._disks.nodes.values() if disk.is_up]

    def last_seen_age(self, node: str) -> float:
        return self._disks.now - self._disks.nodes[node].absent_since

    def sites(self) -> dict[str, str]:
        return dict.fromkeys(self._disks.nodes, "")

    def voting(self) -> set[str]:
        return {disk.name for disk in self._disks.existing()[: leaders.VOTERS]}

    async def give(self, root: str, node: str, priority: object) -> str:
        return "" if self._fetch(root, node) else "it has no room, or cannot reach a holder"

    async def give_bundle(self, roots: Sequence[str], node: str) -> set[str]:
        small = (root for root in roots if root in self._disks.trees and self._disks.trees[root].size_bytes <= MB)
        return {root for root in small if self._fetch(root, node)}

    def _fetch(self, root: str, node: str) -> bool:
        """A real node reports its room while copies arrive."""
        disk, space = self._disks.nodes[node], self._leader.files.space
        before, has_tree = disk.stored, self._disks.fetch(root, disk)
        if node in space:
            space[node] = space[node]._replace(room=space[node].room - (disk.stored - before))
        return has_tree


async def _no_alerts() -> NodeAlerts:
    return NodeAlerts()


async def _nothing(*args: Any, **options: Any) -> Any:
    return {}


# The parts of a node that watch processes and gossip.
_RUNNING = SimpleNamespace(state=DaemonState.RUNNING, last_error=None)
_DAEMONS: Any = SimpleNamespace(daemons={DaemonType.QUEUE_POPULATOR: _RUNNING}, as_json=dict)
_DEAD_NODES: Any = SimpleNamespace(members=list, look=lambda now_ms: None)
_PROBE: Any = SimpleNamespace(look=_nothing, how=None)
