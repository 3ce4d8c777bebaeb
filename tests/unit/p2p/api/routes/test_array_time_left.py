"""The time left of an array whose runs show their progress."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter

from __future__ import annotations

import pytest

from coordination.operations import SILENT_MS
from coordination.reads.progress import BarProgress
from tests.unit.p2p.api.rented import Rented, rented  # noqa: F401 - a fixture


async def test_array_has_the_time_left_of_its_slowest_run(rented: Rented, monkeypatch: pytest.MonkeyPatch) -> None:
    id = (await rented.admin("POST", "/jobs", {"command": ["true"], "array": "1-2"}))["id"]
    now = rented.leader.mono_ms()
    monkeypatch.setattr(rented.leader, "mono_ms", lambda: now)

    async def time_left() -> float | None:
        row = next(row for row in (await rented.admin("GET", "/job_list"))["jobs"] if row["id"] == id)
        assert row["seconds_left"] == (await rented.admin("GET", f"/jobs/{id}"))["seconds_left"]
        return row["seconds_left"]

    for index, seconds in ((1, 90), (2, 30)):
        assert await time_left() is None, "a run has not started"
        worker, run = f"w{index}", f"{id}.{index}"
        await rented.claim(worker)
        await rented.admin("POST", "/worker/heartbeat", {"worker": worker, "jobs": [{"id": run, "attempt": 1}]})
        lease = rented.leader.leases.by_job[run]
        assert await time_left() is None, "a run has no estimate"
        lease.bar, lease.bar_at = BarProgress(0.5, "step 1 of 2", seconds), now
    assert await time_left() == 90
    lease.renewed_at = now - SILENT_MS
    assert await time_left() is None
