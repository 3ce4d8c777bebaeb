"""Collects what this node has and does now, and which part of it every other node gets by gossip. Reads the parts of
the node and changes nothing. `node_status` makes the pages of it.
"""

from __future__ import annotations

import hashlib
import json
import os
import time
from collections.abc import Mapping
from typing import Any

from coordination.alerts import AlertBook
from coordination.queue.commands import LEVEL
from p2p.loops.base import Loop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.raft.storage.room import FULL
from p2p.startup.code_digest import code_digest
from p2p.startup.start_line import own_start_line
from p2p.status.gpu_table import gpu_rows
from p2p.worker.gpu.accounting import ownership
from p2p.worker.gpu.devices import Reading, free_mb, usage
from p2p.worker.gpu.sampler import GpuSampler
from p2p.worker.resources import Resources

GPU_META_SECONDS = 30.0  # between two updates of the free GPU memory that all nodes get
MAX_ALERTS_REPORTED = 999
CODE = code_digest()  # as this module is imported: what runs, whatever is on the disk later


class NodeInfo:
    """`resources` and `gpus` are set once they are known; a node that runs no jobs has neither."""

    def __init__(self, alerts: AlertBook, loops: Mapping[str, Loop]) -> None:
        self._alerts, self._loops, self._start_line = alerts, loops, own_start_line()
        self.resources: Resources | None = None
        self.gpus: GpuSampler | None = None
        self.leaving = False  # whether this node is leaving the cluster permanently
        self._gpu_meta: dict[str, Any] = {}
        self._gpu_meta_at = float("-inf")

    def worker(self) -> WorkerPullLoop | None:
        worker = self._loops.get(WorkerPullLoop.name)
        return worker if isinstance(worker, WorkerPullLoop) else None

    @property
    def draining(self) -> bool:
        """Whether the leader has marked this node as draining."""
        worker = self.worker()
        return worker is not None and worker.mark == "draining"

    @property
    def takes_no_jobs(self) -> str:
        """Why this node itself starts nothing new, whatever the leader has decided; empty if nothing is wrong."""
        worker = self.worker()
        return FULL if worker is not None and worker.allocations.disk_full else ""

    def running_jobs(self) -> int:
        worker = self.worker()
        return worker.running_jobs() if worker is not None else 0

    # -- what it has ------------------------------------------------------------------------------------------------

    def gpu_reading(self) -> Reading:
        """The newest reading of this node; an empty one if it runs no jobs."""
        return self.gpus.reading if self.gpus is not None else Reading()

    def gpu_free(self, reading: Reading) -> dict[str, int]:
        """MB of each healthy GPU that a job could get, by UUID."""
        worker = self.worker()
        if worker is not None:
            return worker.allocations.gpu_free_mb(reading)
        # The worker has not started yet.
        return {gpu.uuid: free_mb(gpu, {}, lambda _: None) for gpu in reading.gpus if gpu.healthy}

    def capabilities(self) -> dict[str, Any] | None:
        """What seldom changes. Since it travels to every node when it does, figures that change all the time are not in
        it."""
        if self.resources is None:
            return None
        return {**self.resources.as_json(self.gpu_reading()), "pid": os.getpid(), "start": self._start_line}

    def own_resources(self) -> dict[str, Any] | None:
        """The capabilities with the present use of the GPUs, for this node's own pages."""
        described, reading = self.capabilities(), self.gpu_reading()
        if described is not None:
            free, worker = self.gpu_free(reading), self.worker()
            grants = worker.allocations.gpu_grants() if worker is not None else []
            current = usage(reading.gpus, lambda gpu: free.get(gpu.uuid, 0), ownership(grants))
            described["gpus"] = [gpu | current.get(gpu["uuid"], {}) for gpu in described["gpus"]]
        return described

    def gpu_rows(self) -> list[dict[str, Any]]:
        """The GPUs of this node, and who has them."""
        worker = self.worker()
        if worker is None:
            return gpu_rows(self.gpu_reading(), (), ())
        jobs = [job for job in worker.allocations.jobs.values() if job.gpus and not job.ended]
        return gpu_rows(self.gpu_reading(), jobs, worker.allocations.gpu_grants())

    # -- what travels to every node by gossip -----------------------------------------------------------------------

    def meta(self) -> dict[str, Any]:
        """The summary that gossip carries to every node. Capabilities are in it only as a hash."""
        resources = self.capabilities()
        meta: dict[str, Any] = {"running_jobs": self.running_jobs(), "draining": self.draining, "entries": LEVEL}
        meta["code"] = CODE
        if self.leaving:
            meta["leaving"] = True
        meta |= self.gpu_meta()
        if standing := self._alerts.count_active():
            meta["alerts"] = min(standing, MAX_ALERTS_REPORTED)  # left out if there is none: every node stores this
        if resources is not None:
            meta["caps"] = hashlib.sha256(json.dumps(resources, sort_keys=True).encode()).hexdigest()[:16]
            meta["zone"] = str(resources["labels"].get("zone", ""))[:60]
        return meta

    def gpu_meta(self) -> dict[str, Any]:
        """How much of its GPUs is free, rounded and seldom updated, so that sending it to every node costs nothing."""
        reading = self.gpu_reading()
        if not reading.gpus:
            return {}
        if time.monotonic() - self._gpu_meta_at >= GPU_META_SECONDS:
            self._gpu_meta_at = time.monotonic()
            used = [gpu.utilization for gpu in reading.gpus if gpu.healthy and gpu.utilization is not None]
            self._gpu_meta = {
                "gpu_free_gb": sum(self.gpu_free(reading).values()) // 1024,
                "gpu_use": round(sum(used) / len(used), -1) if used else None,
            }
        return self._gpu_meta
