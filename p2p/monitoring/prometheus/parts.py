"""The parts of a running node from which the metrics are read, and counters of its events."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from coordination.daemon_manager import DaemonSupervisor
from coordination.event_log import EventLog
from coordination.events import Event
from coordination.events import EventType as E
from coordination.leader.core import ReadQueue
from coordination.leader.monitoring.queue_stats import QueueStats
from p2p.filestore.node_files import NodeFiles
from p2p.monitoring.prometheus.catalogue import MAX_KINDS, OTHER, REASONS
from p2p.monitoring.prometheus.lag import LoopLagMeter
from p2p.monitoring.prometheus.renderer import KnownLabels
from p2p.monitoring.status.node_status import NodeStatus
from p2p.raft.storage.disk import DiskLog
from p2p.system.histograms import Traffic

_STEPS = {E.WORK_CLAIMED: "claimed", E.WORK_STARTED: "started", E.WORK_RELEASED: "released"}


def reason_of(cause: str) -> str:
    """The label of `REASONS` for a cause. An outside worker may report any cause, and ours may be followed by
    details."""
    label = cause.partition(":")[0]
    return label if label in REASONS else OTHER


class EventCounts:
    """Counts the queue's events since this process started. It listens on the bus, so the publishing thread counts, in
    plain dicts that any thread may copy."""

    def __init__(self, kinds: KnownLabels) -> None:
        self._kinds = kinds
        self.attempts: dict[tuple[str, str], int] = {}  # (step, kind)
        self.failed: dict[tuple[str, str], int] = {}  # (kind, reason)

    def on_events(self, batch: list[tuple[int, Event]]) -> None:
        for _, event in batch:
            step = _STEPS.get(event.type)
            if step is not None:
                key = (step, self._kinds(event.fields["kind"]))
                self.attempts[key] = self.attempts.get(key, 0) + event.many
            elif event.type is E.WORK_FAILED or event.type is E.WORK_RETRIED:
                key = (self._kinds(event.fields["kind"]), reason_of(event.fields["cause"]))
                self.failed[key] = self.failed.get(key, 0) + event.many


@dataclass(slots=True, kw_only=True)
class MeasuredParts:
    """The parts of the node, for reading only. `node` provides those that ``/status`` also reads."""

    node: NodeStatus
    read: ReadQueue
    store: DiskLog
    files: NodeFiles
    supervisor: DaemonSupervisor
    queue_stats: QueueStats
    event_log: EventLog
    notices: Callable[[], tuple[Mapping[str, int], int]]  # about alerts: their outcomes, and how many wait
    kinds: KnownLabels = field(default_factory=lambda: KnownLabels(MAX_KINDS))
    counts: EventCounts = field(init=False)
    traffic: Traffic = field(default_factory=Traffic)
    lag: LoopLagMeter = field(default_factory=LoopLagMeter)

    def votes(self) -> bool:
        """Whether this node is a voter. Only then is its copy of the queue complete."""
        return self.node.cluster.me in self.node.driver.view.config.voters

    def __post_init__(self) -> None:
        self.counts = EventCounts(self.kinds)
