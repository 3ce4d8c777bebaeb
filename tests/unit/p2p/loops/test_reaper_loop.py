"""The reaper expires attempts of silent workers, but not because the reaper itself was paused."""

from __future__ import annotations

import asyncio
from dataclasses import fields
from typing import Any

import pytest

from coordination.leader.term.leases import Lease, LeaseTable, LeaseVerdict
from p2p.loops import job_reaper as reaper_module
from p2p.loops.job_reaper import JobReaperConfig, JobReaperLoop


class FakeDispatcher:
    leads = True

    def __init__(self) -> None:
        self.leases = LeaseTable(lease_ms=30_000)
        self.mono, self.attempts = 1_000_000, self
        self.expired: list[str] = []

    def mono_ms(self) -> int:
        return self.mono

    def steady_ms(self) -> int:
        return self.mono

    async def note_saved_work(self) -> None:
        pass

    async def expire(self, verdicts: list[LeaseVerdict]) -> int:
        self.expired.extend(verdict.lease.job for verdict in verdicts)
        for verdict in verdicts:
            self.leases.drop(verdict.lease.job)
        return len(verdicts)

    def hold(self, job: str) -> None:
        self.leases.grant(
            Lease(
                job=job, attempt=1, worker="w", kind="k", timeout_ms=0, claimed_ms=self.mono, started_ms=self.mono,
                renewed_at=self.mono, alive_at=self.mono,
            )
        )  # fmt: skip


def reaper(dispatcher: FakeDispatcher, **config: Any) -> JobReaperLoop:
    return JobReaperLoop(dispatcher, JobReaperConfig(**config))  # type: ignore[arg-type]


async def test_attempts_of_a_silent_worker_are_reaped_after_a_lease() -> None:
    dispatcher = FakeDispatcher()
    loop = reaper(dispatcher)
    dispatcher.hold("j")
    for _ in range(6):
        await loop.run_once()
        assert dispatcher.expired == []
        dispatcher.mono += 5_000
    await loop.run_once()
    assert dispatcher.expired == ["j"]
    assert loop.stats["jobs_reaped"] == 1


async def test_inactive_attempt_is_inspected_before_it_is_reaped(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is spared if it becomes active meanwhile. An unresponsive node causes only a short delay."""
    monkeypatch.setattr(reaper_module, "LOOK_SECONDS", 0.01)
    dispatcher = FakeDispatcher()
    looked = []
    for job in ("silent", "wakes", "unreachable"):
        dispatcher.hold(job)
    dispatcher.mono += 20_000
    for lease in dispatcher.leases.by_job.values():
        lease.renewed_at = dispatcher.mono

    async def look(lease: Lease) -> None:
        looked.append((lease.job, list(dispatcher.expired)))
        if lease.job == "wakes":
            lease.alive_at = dispatcher.mono
        if lease.job == "unreachable":
            await asyncio.Event().wait()

    loop = JobReaperLoop(dispatcher, JobReaperConfig(stuck_job_threshold_seconds=20), look)
    await loop.run_once()
    assert looked == [("silent", []), ("unreachable", []), ("wakes", [])]
    assert dispatcher.expired == ["silent", "unreachable"]
    assert loop.stats == {"jobs_reaped": 2, "no_sign_of_life": 2}


async def test_a_node_that_was_frozen_does_not_reap_its_healthy_jobs_when_it_wakes() -> None:
    dispatcher = FakeDispatcher()
    loop = reaper(dispatcher)
    dispatcher.hold("j")
    await loop.run_once()
    dispatcher.mono += 3_600_000
    await loop.run_once()
    assert dispatcher.expired == [], "the leader was paused, not the worker"
    for _ in range(6):
        dispatcher.mono += 5_000
        await loop.run_once()
    assert dispatcher.expired == ["j"], "a lease later silence counts again"


async def test_full_batch_triggers_the_next_cycle_immediately() -> None:
    dispatcher = FakeDispatcher()
    loop = reaper(dispatcher, max_jobs_to_reap_per_cycle=2)
    for n in range(3):
        dispatcher.hold(f"j{n}")
    dispatcher.mono += 30_000
    await loop.run_once()
    assert dispatcher.expired == ["j0", "j1"]
    assert loop._poke.is_set()
    await loop.run_once()
    assert dispatcher.expired == ["j0", "j1", "j2"]


@pytest.mark.parametrize("value", [-1, 0, float("nan"), float("inf"), "5", None, True])
@pytest.mark.parametrize("name", [field.name for field in fields(JobReaperConfig)])
def test_config_rejects_values_that_are_not_positive_numbers(name: str, value: Any) -> None:
    with pytest.raises(ValueError, match=f"^{name} must be"):
        JobReaperConfig(**{name: value})


def test_config_rejects_a_fractional_batch_size() -> None:
    with pytest.raises(ValueError, match="must be a positive integer"):
        JobReaperConfig(max_jobs_to_reap_per_cycle=2.5)  # type: ignore[arg-type]
