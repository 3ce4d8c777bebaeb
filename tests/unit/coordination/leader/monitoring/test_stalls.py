"""Jobs with GPUs are reported as stalled after ten idle minutes, and other jobs after an hour."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from coordination.leader.monitoring.stalls import Stalls
from coordination.leader.term.leases import ActivityReport, Lease, LeaseTable, LeaseVerdict

MINUTE, HOUR = 60_000, 3_600_000
CLAIMED = 1_700_000_000_000


class FakeDispatcher:
    """Two jobs, one with a GPU, and a clock that a test moves; every heartbeat comes on time."""

    def __init__(self) -> None:
        self.leases, self.now, self.asked = LeaseTable(), 0, list[str]()
        self.attempts = self
        self.requires: dict[str, dict[str, Any]] = {"gpu": {"gpus": 1}, "cpu": {"cpus": 4}}
        for job in self.requires:
            held = Lease(job=job, attempt=1, worker="w", kind="k", timeout_ms=0, claimed_ms=CLAIMED,
                        started_ms=CLAIMED, renewed_at=0, alive_at=0)  # fmt: skip
            self.leases.grant(held)

    def stuck(self, threshold_ms: int) -> list[LeaseVerdict]:
        return self.leases.stuck(self.now, CLAIMED + self.now, threshold_ms)

    async def ask(self, question: Callable[[Any], Any]) -> Any:
        return question(self)

    def job(self, job: str, *, history: bool) -> dict[str, Any] | None:
        self.asked.append(job)
        return {"requires": self.requires[job]} if job in self.requires else None

    def passes(self, ms: int, *busy: str) -> None:
        self.now += ms
        self.leases.renew("w", [ActivityReport(job, 1, busy=job in busy) for job in ("gpu", "cpu")], self.now)


@pytest.fixture
def dispatcher() -> FakeDispatcher:
    return FakeDispatcher()


@pytest.fixture
def stalls(dispatcher: FakeDispatcher) -> Stalls:
    return Stalls(dispatcher, gpu_idle_seconds=600)  # type: ignore[arg-type]


async def names(stalls: Stalls) -> list[str]:
    return sorted(verdict.lease.job for verdict in await stalls.now(HOUR))


async def test_ten_idle_minutes_stall_a_job_with_gpus_and_no_other(dispatcher: FakeDispatcher, stalls: Stalls) -> None:
    dispatcher.passes(10 * MINUTE - 1)
    assert await names(stalls) == []
    dispatcher.passes(1)
    assert await names(stalls) == ["gpu"]
    (verdict,) = await stalls.now(HOUR)
    assert verdict.reason == "its GPUs idle below 5 %, and no output, progress or work, for 10 min"
    dispatcher.passes(49 * MINUTE)
    assert await names(stalls) == ["gpu"]
    dispatcher.passes(MINUTE)
    assert await names(stalls) == ["cpu", "gpu"]


async def test_activity_clears_the_stall(dispatcher: FakeDispatcher, stalls: Stalls) -> None:
    dispatcher.passes(11 * MINUTE)
    assert await names(stalls) == ["gpu"]
    dispatcher.passes(MINUTE, "gpu")
    assert await names(stalls) == []
    dispatcher.passes(10 * MINUTE)
    assert await names(stalls) == ["gpu"]


async def test_each_silent_attempt_is_looked_up_once(dispatcher: FakeDispatcher, stalls: Stalls) -> None:
    for _ in range(5):
        dispatcher.passes(10 * MINUTE)
        await stalls.now(HOUR)
    assert sorted(dispatcher.asked) == ["cpu", "gpu"]


async def test_deleted_job_is_not_reported_as_stalled(dispatcher: FakeDispatcher, stalls: Stalls) -> None:
    del dispatcher.requires["gpu"]
    dispatcher.passes(11 * MINUTE)
    assert await names(stalls) == []


async def test_threshold_below_the_gpu_threshold_applies_to_all_jobs(
    dispatcher: FakeDispatcher, stalls: Stalls
) -> None:
    dispatcher.passes(5 * MINUTE)
    assert len(await stalls.now(5 * MINUTE)) == 2
    assert dispatcher.asked == []


async def test_lapsed_lease_is_not_reported_as_an_idle_gpu(dispatcher: FakeDispatcher, stalls: Stalls) -> None:
    dispatcher.now += 11 * MINUTE
    assert all(verdict.cause == "lease_lapsed" for verdict in dispatcher.attempts.stuck(10 * MINUTE))
    assert await names(stalls) == []
