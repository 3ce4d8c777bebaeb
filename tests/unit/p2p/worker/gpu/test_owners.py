"""Whether each of a node's GPUs is held by jobs, held by foreign processes, or free."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from coordination.scheduling.fit import Offer
from p2p.monitoring.status.gpu_table import gpu_rows
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.gpu.devices import GpuMemoryHolder, GpuReading, NodeGpuReading, ProcessInfo


def rows(*gpus: GpuReading, jobs: dict[str, dict[str, Any]] | None = None) -> list[dict[str, Any]]:
    """Return the rows shown for these GPUs while these jobs run."""
    allocations = Allocations("n1", Offer(node="n1", cpus=8, memory_mb=1, disk_mb=1), Path("/data/jobs"), 8)
    for name, described in (jobs or {}).items():
        allocations.add({"id": name, "attempt": 1, **described})
    return gpu_rows(NodeGpuReading(gpus=gpus), list(allocations.jobs.values()), allocations.gpu_grants(), {})


def test_gpu_lists_its_jobs_and_their_shares() -> None:
    half = {"gpus": ["G1"], "requires": {"gpus": 1, "gpu_share": 0.5}, "group": "vision", "kind": "command"}
    [gpu] = rows(GpuReading(uuid="G1", memory_mb=80_000), jobs={"a": half, "b": {**half, "name": "ablation"}})
    assert gpu["state"] == "allocated"
    assert [(job["id"], job["name"], job["group"], job["share"]) for job in gpu["jobs"]] == [
        ("a", None, "vision", 0.5),
        ("b", "ablation", "vision", 0.5),
    ]
    assert all(job["since"] > 0 for job in gpu["jobs"])


def test_gpu_without_a_job_is_free_unless_foreign_held_or_unhealthy() -> None:
    def held(memory_mb: int, name: str) -> tuple[GpuMemoryHolder, ...]:
        return (GpuMemoryHolder(7, memory_mb, None, ProcessInfo(5, 7, name)),)

    free, desktop, notebook, unfit = rows(
        GpuReading(uuid="G0", memory_mb=80_000),
        GpuReading(uuid="G1", memory_mb=80_000, holders=held(200, "Xorg")),
        GpuReading(uuid="G2", memory_mb=80_000, holders=held(60_000, "jupyter"), index=5),
        GpuReading(uuid="G3", memory_mb=80_000, why="Xid 79: it has fallen off the bus"),
    )
    assert [gpu["state"] for gpu in (free, desktop, notebook, unfit)] == ["free", "free", "stranger", "unhealthy"]
    assert notebook["strangers"] == [{"pid": 7, "name": "jupyter", "memory_mb": 60_000}]
    assert [gpu["index"] for gpu in (free, desktop, notebook, unfit)] == [0, 1, 5, 3]


def test_jobs_own_process_is_not_foreign() -> None:
    own = GpuMemoryHolder(7, 60_000, None, ProcessInfo(5, 7, "python", "a", 1, "/data/jobs/a.1"))
    [gpu] = rows(GpuReading(uuid="G1", memory_mb=80_000, holders=(own,)), jobs={"a": {"gpus": ["G1"]}})
    assert gpu["strangers"] == []
