"""Collects this node's resources and current state, and the summary of them that is gossiped."""

from __future__ import annotations

import hashlib
import json
import os
import time
from collections.abc import Callable, Mapping
from typing import Annotated, Any, NamedTuple, NotRequired

from typing_extensions import TypedDict

from coordination.alerts import AlertBook
from coordination.releases import LEVEL
from coordination.responses import says
from p2p.loops.base import Loop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.monitoring.status.gpu_table import LocalGpu, gpu_rows
from p2p.monitoring.status.job_count import AnnouncedJobCount
from p2p.raft.storage.room import FULL
from p2p.startup.code_digest import code_digest
from p2p.startup.start_line import own_start_line
from p2p.system.tls import Tls
from p2p.worker.gpu.accounting import ownership
from p2p.worker.gpu.devices import GpuRecord, GpuUsage, NodeGpuReading, free_mb, usage
from p2p.worker.gpu.sampler import GpuSampler
from p2p.worker.machine import resources as machine
from p2p.worker.to_leader.confinement_watch import ConfinementReport

GPU_META_SECONDS = 30.0  # how often the gossiped free GPU memory is updated
MAX_ALERTS_REPORTED = 999
CODE = code_digest()  # computed at import, so it describes the running code even if the files change


class Resources(TypedDict):
    """The resources of a node."""

    cpus: float
    memory_mb: int
    disk_mb: int
    gpus: list[GpuRecord]
    labels: dict[str, str]
    arch: NotRequired[Annotated[str, says("its processor architecture, which is the default of its label `arch`")]]
    gpu_error: Annotated[str | None, says("why its GPUs cannot be read")]
    gpus_left_out: NotRequired[Annotated[str | None, says("how its own CUDA_VISIBLE_DEVICES limits its GPUs")]]
    gpu_driver: str | None
    cuda: str | None
    pid: NotRequired[Annotated[int, says("process id of the node")]]
    start: NotRequired[Annotated[str, says("shell command that restarts the node; empty if there is none")]]
    confinement: NotRequired[ConfinementReport]
    runner_differences: NotRequired[Annotated[list[str], says("limits, umask or groups left from an earlier start")]]


class Hardware(NamedTuple):
    resources: machine.NodeResources
    gpus: GpuSampler


class NodeInfo:
    """`hardware` returns None until it is detected, and on a node that runs no jobs. `tls` returns the certificate to
    announce."""

    def __init__(
        self,
        alerts: AlertBook,
        loops: Mapping[str, Loop],
        hardware: Callable[[], Hardware | None],
        tls: Callable[[], Tls | None],
    ) -> None:
        self._alerts, self._loops, self._start_line = alerts, loops, own_start_line()
        self._hardware = hardware
        self._tls = tls
        self.leaving = False  # whether this node is leaving the cluster permanently
        self._gpu_meta: dict[str, Any] = {}
        self._gpu_meta_at = float("-inf")
        self._job_count = AnnouncedJobCount()

    def worker(self) -> WorkerPullLoop | None:
        worker = self._loops.get(WorkerPullLoop.name)
        return worker if isinstance(worker, WorkerPullLoop) else None

    @property
    def draining(self) -> bool:
        worker = self.worker()
        return worker is not None and worker.mark == "draining"

    @property
    def takes_no_jobs(self) -> str:
        """Why this node starts no new jobs regardless of the leader, or ""."""
        worker = self.worker()
        return FULL if worker is not None and worker.allocations.disk_full else ""

    def has_attempts(self) -> bool:
        """Includes finished attempts whose results are not delivered yet."""
        worker = self.worker()
        return worker is not None and bool(worker.allocations.jobs)

    def running_jobs(self) -> int:
        worker = self.worker()
        return worker.running_jobs() if worker is not None else 0

    # -- resources -----------------------------------------------------------------------------------------------------

    def gpu_reading(self) -> NodeGpuReading:
        hardware = self._hardware()
        return hardware.gpus.reading if hardware is not None else NodeGpuReading()

    def gpu_free(self, reading: NodeGpuReading) -> dict[str, int]:
        """The MB that a job could get on each healthy GPU, by UUID."""
        worker = self.worker()
        if worker is not None:
            return worker.allocations.gpu_free_mb(reading)
        # The worker has not started yet.
        return {gpu.uuid: free_mb(gpu, {}, lambda _: None) for gpu in reading.gpus if gpu.healthy}

    def capabilities(self) -> Resources | None:
        """Facts that seldom change. Volatile figures are omitted, because each change is sent to every node."""
        if (hardware := self._hardware()) is None:
            return None
        gpus, worker = self.gpu_reading(), self.worker()
        described: Resources = {
            "cpus": hardware.resources.cpus,
            "memory_mb": hardware.resources.memory_mb,
            "disk_mb": hardware.resources.disk_mb,
            "gpus": gpus.described(),
            "labels": hardware.resources.labels,
            "arch": hardware.resources.arch,
            "gpu_error": gpus.error,
            "gpus_left_out": gpus.left_out,
            "gpu_driver": gpus.driver,
            "cuda": gpus.cuda,
            "pid": os.getpid(),
            "start": self._start_line,
        }
        if worker is not None and worker.confinement is not None:
            described["confinement"] = worker.confinement.report()
        if worker is not None and worker.runner.differences:
            described["runner_differences"] = list(worker.runner.differences)
        return described

    def own_resources(self) -> Resources | None:
        """The capabilities, plus the current use of the GPUs."""
        described, reading = self.capabilities(), self.gpu_reading()
        if described is not None:
            free, worker = self.gpu_free(reading), self.worker()
            grants = worker.allocations.gpu_grants() if worker is not None else []
            current = usage(reading.gpus, lambda gpu: free.get(gpu.uuid, 0), ownership(grants))
            described["gpus"] = [{**gpu, **current.get(gpu["uuid"], GpuUsage())} for gpu in described["gpus"]]
        return described

    def gpu_rows(self) -> list[LocalGpu]:
        worker = self.worker()
        if worker is None:
            return gpu_rows(self.gpu_reading(), (), (), {})
        jobs = [job for job in worker.allocations.jobs.values() if job.gpus and not job.ended]
        reading = self.gpu_reading()
        return gpu_rows(reading, jobs, worker.allocations.gpu_grants(), worker.allocations.occupancy.of(reading))

    # -- gossip --------------------------------------------------------------------------------------------------------

    def meta(self) -> dict[str, Any]:
        """The summary that gossip carries to every node. Capabilities are in it only as a hash."""
        resources = self.capabilities()
        meta: dict[str, Any] = {"running_jobs": self._announced_jobs(), "draining": self.draining, "entries": LEVEL}
        meta["code"] = CODE
        if (tls := self._tls()) is not None:
            meta["cert"] = tls.certificate
        if self.leaving:
            meta["leaving"] = True
        meta |= self.gpu_meta()
        if standing := self._alerts.count_active():
            meta["alerts"] = min(standing, MAX_ALERTS_REPORTED)  # omitted when zero, because every node stores it
        if resources is not None:
            meta["caps"] = hashlib.sha256(json.dumps(resources, sort_keys=True).encode()).hexdigest()[:16]
            meta["zone"] = str(resources["labels"].get("zone", ""))[:60]
        return meta

    def _announced_jobs(self) -> int:
        worker = self.worker()
        claimed = worker.stats["jobs_pulled"] if worker is not None else 0
        return self._job_count.sample(self.running_jobs(), claimed, time.monotonic())

    def gpu_meta(self) -> dict[str, Any]:
        """The free GPU memory and utilization, rounded and rate-limited to keep gossip cheap."""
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
