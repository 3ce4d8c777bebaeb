"""Reports to the leader how much room for further jobs this node has: free resources, features and gang ports."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from coordination.jobs import features
from coordination.leader.dispatcher import WorkerCapacity
from coordination.scheduling.fit import GpuOffer
from p2p.worker.agent.dispatcher_client import LeaderDispatcher
from p2p.worker.agent.gang_ports import GangPorts
from p2p.worker.allocations import Allocations

CLAIM_BATCH = 256
LITTLE_GPU_MEMORY_MB = 256  # of change: not worth waking the leader for


class CapacityReporter:
    """Belongs to the event loop."""

    def __init__(self, dispatcher: LeaderDispatcher, allocations: Allocations, ports: GangPorts) -> None:
        self._dispatcher, self._allocations, self._ports = dispatcher, allocations, ports
        self._reported_gpus: tuple[GpuOffer, ...] = ()
        self._features = features.of_node(())

    def set_runner(self, start_fields: Collection[str]) -> None:
        """Advertises the features that this node has with a runner that knows these fields of `StartSpec`."""
        self._features = features.of_node(start_fields)

    def report(self) -> None:
        free, total = self._allocations.free(), self._allocations.total
        if free.features != self._features:
            free = replace(free, features=self._features)
        max_jobs = min(self._allocations.free_slots(), CLAIM_BATCH)
        self._reported_gpus = free.gpus
        self._dispatcher.update_capacity(WorkerCapacity(free, total, max_jobs, self._ports.free))

    def report_changed_gpus(self) -> None:
        """Reports only if what is free of the GPUs differs from the last report."""
        if _differ(self._allocations.free().gpus, self._reported_gpus):
            self.report()


def _differ(current: tuple[GpuOffer, ...], reported: tuple[GpuOffer, ...]) -> bool:
    """Whether the leader should know: the set of GPUs, their health, or their free memory by more than a little."""
    return len(current) != len(reported) or any(
        (a.uuid, a.healthy, a.share_free) != (b.uuid, b.healthy, b.share_free)
        or abs(a.memory_free_mb - b.memory_free_mb) >= LITTLE_GPU_MEMORY_MB
        for a, b in zip(current, reported, strict=True)
    )
