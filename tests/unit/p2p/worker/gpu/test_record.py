"""A node's GPU allocation history is complete, bounded in size and accurate across restarts."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from coordination.scheduling.fit import Offer
from p2p.loops.gpu_recorder import GpuRecorderLoop
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.gpu import bars as gpu_bars
from p2p.worker.gpu import record as gpu_record
from p2p.worker.gpu.devices import GpuReading, NodeGpuReading
from p2p.worker.gpu.record import HOUR_MS, GpuHourUse, GpuUseLog

NOON = 1_800_000_000_000 // HOUR_MS * HOUR_MS
MINUTE = 60_000


class RecordingNode:
    """A node's GPU recorder with a manual clock. `restart` simulates a new process on the same disk."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.now, self.use = folder, NOON, 50.0
        self.restart()

    def restart(self) -> None:
        self.record = GpuUseLog(self.folder / "gpus.db")
        offer = Offer(node="n1", cpus=8, memory_mb=1, disk_mb=1)
        self.jobs = Allocations("n1", offer, self.folder, 99)
        self.loop = GpuRecorderLoop(self.record, self.jobs, self.reading, now_ms=lambda: self.now)

    def reading(self) -> NodeGpuReading:
        return NodeGpuReading(gpus=(GpuReading(uuid="G1", memory_mb=80_000, utilization=self.use),))

    def claim(self, id: str, **described: Any) -> LocalJob:
        job = self.jobs.add({"id": id, "attempt": 1, "gpus": ["G1"], "group": "g", "user": "zoë", **described})
        job.gpu_use.given_ms = self.now
        return job

    def end(self, job: LocalJob) -> None:
        job.phase, job.gpu_use.ended_ms = Phase.ENDED, self.now
        self.jobs.gave_back.append(job)
        del self.jobs.jobs[job.key]

    async def run(self, minutes: float) -> None:
        until = self.now + round(minutes * MINUTE)
        while self.now < until:
            self.now = min(self.now + MINUTE, until)
            await self.loop.run_once()

    def bars(self, hours: int = 24) -> list[dict[str, Any]]:
        since = self.now - hours * HOUR_MS
        found = gpu_bars.bars(self.record.since(since), since, self.now)
        return [bar for gpu in found for bar in gpu["bars"]]

    def hours(self, by: str = "user", hours: int = 24) -> dict[str, Any]:
        since = self.now - hours * HOUR_MS
        return gpu_bars.hours(self.record.since(since), by, since)


@pytest.fixture
def node(tmp_path: Path) -> RecordingNode:
    return RecordingNode(tmp_path)


async def test_a_job_is_one_bar_however_many_hours_it_runs(node: RecordingNode) -> None:
    await node.run(30)
    job = node.claim("a", name="llama")
    await node.run(150)
    node.end(job)
    await node.run(30)
    [bar] = node.bars()
    assert (bar["job"], bar["name"], bar["user"], bar["busy"]) == ("a", "llama", "zoë", 50)
    assert (bar["began"], bar["ended"]) == ((NOON + 30 * MINUTE) / 1000, (NOON + 180 * MINUTE) / 1000)
    assert node.bars(hours=1)[0]["hours"] == 0.5, "only the time within the window"
    told = node.hours()
    assert told["present_hours"] == pytest.approx(3.5)
    [row] = told["rows"]
    assert (row["of"], row["allocated_hours"], row["busy_hours"]) == ("zoë", pytest.approx(2.5), pytest.approx(1.25))


async def test_an_idle_reservation_shows_even_if_the_job_was_busy_for_days(node: RecordingNode) -> None:
    node.claim("a")
    node.use = 100.0
    await node.run(10 * 60)
    node.use = 0.0
    await node.run(3 * 60)
    [row] = node.hours(hours=3)["rows"]
    assert (row["allocated_hours"], row["busy_hours"]) == (pytest.approx(3), 0)


async def test_jobs_bar_continues_across_a_node_restart(node: RecordingNode) -> None:
    """The downtime counts as allocated to the job, but not as measured."""
    node.claim("a")
    await node.run(20)
    node.now += 90 * MINUTE  # the node is killed and stays down
    node.restart()
    described = {"id": "a", "attempt": 1, "gpus": ["G1"], "group": "g", "user": "zoë", "requires": {}}
    node.jobs.adopt("a", 1, ClaimedSpec(described)).started_ms = NOON
    await node.run(10)
    [bar] = node.bars()
    assert (bar["began"], bar["ended"], bar["hours"]) == (NOON / 1000, node.now / 1000, 2.0)
    [row] = node.hours()["rows"]
    assert row["allocated_hours"] == pytest.approx(2)
    assert row["measured_hours"] < 0.6


async def test_half_a_gpu_is_half_the_hours(node: RecordingNode) -> None:
    for name in "ab":
        node.claim(name, requires={"gpus": 1, "gpu_share": 0.5}, user=name)
    await node.run(60)
    assert [row["allocated_hours"] for row in node.hours()["rows"]] == [pytest.approx(0.5)] * 2
    assert [bar["job"] for bar in node.bars()] == ["a", "b"]


async def test_many_short_jobs_are_merged_without_losing_time(node: RecordingNode) -> None:
    for number in range(200):
        job = node.claim(f"j{number}", group="even" if number % 2 else "odd")
        node.now += 6_000
        node.end(job)
        await node.loop.run_once()
    await node.run(30)
    rows = [piece for piece in node.record.since(0) if piece.job]
    assert len(rows) <= 4
    assert sum(piece.jobs for piece in rows) == 200
    assert [row["allocated_hours"] for row in node.hours("group")["rows"]] == [pytest.approx(1 / 6)] * 2


def piece(hour: int, job: str) -> GpuHourUse:
    began = hour * HOUR_MS
    return GpuHourUse(hour, "G1", job, 1, 0, "n" * 80, "k", "g", "u", began, began + HOUR_MS, HOUR_MS, 0, 0)


def test_oldest_records_are_deleted_by_age_and_by_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record, now = GpuUseLog(tmp_path / "gpus.db"), NOON // HOUR_MS
    record.add([piece(now - 24 * 40, "old"), *(piece(now - n, f"j{n}-{m}") for n in range(1, 200) for m in range(20))])
    record.tidy(NOON)
    assert "old" not in {row.job for row in record.since(0)}
    assert "j199-0" in {row.job for row in record.since(0)}
    monkeypatch.setattr(gpu_record, "MAX_BYTES", 200_000)
    record.tidy(NOON)
    left = {row.job for row in record.since(0)}
    assert "j1-0" in left
    assert "j199-0" not in left


def test_corrupt_file_is_recreated(tmp_path: Path) -> None:
    (tmp_path / "gpus.db").write_bytes(b"not a database, but long enough to be taken for one" * 99)
    record = GpuUseLog(tmp_path / "gpus.db")
    record.add([piece(NOON // HOUR_MS, "a")])
    assert [row.job for row in record.since(0)] == ["a"]


async def test_records_delayed_by_a_full_disk_are_written_later(node: RecordingNode) -> None:
    add = node.record.add
    node.claim("a")

    def full(pieces: object) -> None:
        raise gpu_record.apsw.FullError("database or disk is full")

    node.record.add = full  # type: ignore[method-assign]
    await node.run(10)
    assert node.loop.errors == 10
    node.record.add = add  # type: ignore[method-assign]
    await node.run(1)
    assert [bar["hours"] for bar in node.bars()] == [round(11 / 60, 3)]


def test_many_jobs_are_merged_into_a_bounded_number_of_bars() -> None:
    pieces = [
        GpuHourUse(0, "G1", f"j{n}", 1, 0, "", "k", "g", f"u{n % 2}", n * 1_000, n * 1_000 + 900, 900, 0, 0)
        for n in range(3_000)
    ]
    [gpu] = gpu_bars.bars(pieces, 0, 3_000_000)
    assert len(gpu["bars"]) <= 2 * gpu_bars.CELLS
    assert sum(bar["jobs"] for bar in gpu["bars"]) == 3_000
    assert {(bar["job"], bar["group"], bar["user"]) for bar in gpu["bars"]} == {(None, "g", None)}
