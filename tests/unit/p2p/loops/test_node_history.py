"""A node's one-hour usage history: its ring buffer, and sampling that does not block the event loop."""

from __future__ import annotations

import threading
import time
from pathlib import Path
from typing import Any

import psutil
import pytest

from p2p.loops import node_history
from p2p.loops.node_history import NodeHistoryLoop
from p2p.worker.gpu.devices import GpuReading, NodeGpuReading
from p2p.worker.machine import cgroups
from p2p.worker.machine.recent_usage import INTERVAL_SECONDS, SAMPLES, GpuUsageSample, RecentUsage, UsageSample

T0 = 1_700_000_000.0


def sample(n: int, **more: Any) -> UsageSample:
    told = {
        "cpu_percent": 1.5,
        "memory_mb": 64_000,
        "memory_used_mb": n,
        "disk_free_mb": 9,
        "running_jobs": n,
        "gpus": {},
    }
    return UsageSample(at=T0 + n * INTERVAL_SECONDS, **{**told, **more})


def filled(count: int) -> RecentUsage:
    history = RecentUsage()
    for n in range(count):
        history.add(sample(n))
    return history


def test_empty_history_has_all_fields() -> None:
    told = RecentUsage().page("n1", 60)
    assert told == {
        "node": "n1", "interval_seconds": 10.0, "at": [], "cpu_percent": [], "memory_used_mb": [], "memory_mb": None,
        "disk_free_mb": [], "running_jobs": [], "gpus": [],
    }  # fmt: skip


def test_oldest_samples_are_dropped() -> None:
    history = filled(SAMPLES + 5)
    assert len(history._samples) == SAMPLES
    told = history.page("n1", 60)
    assert told["running_jobs"] == list(range(5, SAMPLES + 5))
    assert (told["at"][0], told["at"][-1]) == (T0 + 50, T0 + (SAMPLES + 4) * 10)


@pytest.mark.parametrize(("minutes", "count"), [(1, 6), (2, 12), (60, 360)])
def test_minutes_are_counted_back_from_the_newest_sample(minutes: int, count: int) -> None:
    told = filled(SAMPLES).page("n1", minutes)
    assert told["running_jobs"] == list(range(SAMPLES))[-count:]
    assert {len(series) for name, series in told.items() if isinstance(series, list) and name != "gpus"} == {count}


def test_a_gpu_that_came_and_went_has_gaps() -> None:
    history = RecentUsage()
    for n, gpus in enumerate(
        [
            {"B": GpuUsageSample("H100", 80_000, 10.0, 100)},
            {"A": GpuUsageSample("H200", 141_000, None, 5), "B": GpuUsageSample("H100", 80_000, 20.0, 200)},
            {"A": GpuUsageSample("H200", 141_000, 99.0, 6)},
        ]
    ):
        history.add(sample(n, gpus=gpus))
    assert history.page("n1", 60)["gpus"] == [
        {"uuid": "A", "model": "H200", "memory_mb": 141_000, "utilization": [None, None, 99.0],
         "memory_used_mb": [None, 5, 6]},
        {"uuid": "B", "model": "H100", "memory_mb": 80_000, "utilization": [10.0, 20.0, None],
         "memory_used_mb": [100, 200, None]},
    ]  # fmt: skip


def loop_of(folder: Path, reading: NodeGpuReading | None = None) -> tuple[NodeHistoryLoop, RecentUsage]:
    history = RecentUsage()
    return NodeHistoryLoop(history, folder, running_jobs=lambda: 3, gpus=lambda: reading or NodeGpuReading()), history


async def test_iteration_samples_this_machine(tmp_path: Path) -> None:
    gpu = GpuReading(uuid="GPU-1", model="A100", memory_mb=40_000, used_mb=1_234, utilization=55.0)
    loop, history = loop_of(tmp_path, NodeGpuReading(gpus=(gpu,)))
    await loop.turn()
    busy_until = time.process_time() + 0.2
    while time.process_time() < busy_until:
        pass  # produce measurable CPU load
    await loop.turn()
    first, second = history.page("n1", 60), history.newest
    assert second is not None
    assert first["cpu_percent"][0] is None and 0 < first["cpu_percent"][1] <= 100
    assert 0 < first["memory_used_mb"][1] < first["memory_mb"] <= psutil.virtual_memory().total >> 20
    assert abs(second.disk_free_mb - (psutil.disk_usage(str(tmp_path)).free >> 20)) < 10_000  # type: ignore[operator]
    assert (first["running_jobs"], abs(second.at - time.time()) < 5) == ([3, 3], True)
    assert first["gpus"][0]["memory_used_mb"] == [1_234, 1_234]


async def test_sampling_runs_off_the_event_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    on: list[str] = []
    memory = psutil.virtual_memory
    monkeypatch.setattr(psutil, "virtual_memory", lambda: on.append(threading.current_thread().name) or memory())
    loop, _ = loop_of(tmp_path)
    await loop.turn()
    assert on and threading.main_thread().name not in on


async def test_cgroup_memory_limit_overrides_the_machines_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_history.cgroups, "memory", lambda: cgroups.Memory(512 << 20, 100 << 20))
    loop, history = loop_of(tmp_path)
    await loop.turn()
    assert history.newest is not None
    assert (history.newest.memory_mb, history.newest.memory_used_mb) == (512, 100)


async def test_missing_folder_leaves_a_gap(tmp_path: Path) -> None:
    loop, history = loop_of(tmp_path / "gone")
    await loop.turn()
    assert history.newest is not None and history.newest.disk_free_mb is None
