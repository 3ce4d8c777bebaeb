"""A service always runs again, and an interactive job never does."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput, Refused
from coordination.jobs.features import CURRENT
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport, StopNotice
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.retry import HEALTHY_MS, KEPT_ATTEMPTS
from coordination.queue.state_machine import MAX_HISTORY
from coordination.queue.tables.files import Outputs
from coordination.scheduling.fit import Offer
from tests.unit.coordination.jobs.test_features import ROOT, Leader
from tests.unit.coordination.leader.test_new_leader import LEASE, leading

SERVICE, INTERACTIVE = {"service": True, "name": "web"}, {"interactive": True}
ALL, DAY = CURRENT, 86_400_000


class Restarting(Leader):
    async def start(self, job: str, worker: str = "w") -> None:
        await self.dispatcher.waiting.wake_due()
        assert await self.claim(worker, ALL) == [job]
        await self.beat(job, worker)

    async def started(self, fields: dict[str, Any]) -> str:
        (job,) = await self.post(fields)
        await self.start(job)
        return job

    async def beat(self, job: str, worker: str = "w") -> None:
        beat = Beat(ActivityReport(job, self.record(job)["attempt"]), self.clock.now)
        await self.dispatcher.heartbeats.receive(worker, [beat], first=False)
        await self.turn()

    async def exit(self, job: str, code: int, cause: str = "exit", **more: Any) -> dict[str, Any]:
        now = self.record(job)
        done = c.AttemptDone(job, now["attempt"], now["worker"], not code, None, None, code, True, 1, cause)
        assert await self.dispatcher.results.finish((done._replace(**more),)) == [None]
        await self.turn()
        return self.record(job)

    async def lose_host(self, job: str) -> dict[str, Any]:
        self.clock.advance(LEASE)
        assert await self.dispatcher.attempts.expire(self.dispatcher.leases.lapsed(self.clock.mono)) == 1
        return self.record(job)

    def wait_seconds(self, record: dict[str, Any]) -> float:
        return record["not_before"] - self.clock.now / 1000 if record["state"] == "waiting" else 0


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Restarting]:
    async with leading(Restarting(str(tmp_path / "state.db"))) as made:
        yield made


async def test_backoff_grows_after_any_exit_and_is_reset_by_a_healthy_run(leader: Restarting) -> None:
    job = await leader.started(SERVICE)
    endings = [(0, "exit"), (1, "exit"), (-9, "memory_limit"), (127, "spawn_failed"), (1, "secret_missing")]
    for n, (code, cause) in enumerate(endings):
        record = await leader.exit(job, code, cause, retryable=cause != "secret_missing")
        assert 5 * 2**n <= leader.wait_seconds(record) <= 10 * 2**n and "not tried again" not in record["error"]
        leader.clock.advance(600_000)
        await leader.start(job)
    leader.clock.advance(HEALTHY_MS)
    record = await leader.exit(job, 1)
    assert (record["state"], record["failed_attempts"]) == ("pending", 0)


@pytest.mark.parametrize("code", [78, -11])
async def test_service_fails_with_a_code_that_is_not_retried(leader: Restarting, code: int) -> None:
    job = await leader.started({**SERVICE, "no_retry_exit_codes": [78, 139]})
    assert (await leader.exit(job, code))["state"] == "failed"


@pytest.mark.parametrize("ran_ms", [0, 30 * DAY])
@pytest.mark.parametrize("has_new_leader", [False, True])
async def test_service_is_pending_one_lease_after_its_host_is_lost(
    leader: Restarting, ran_ms: int, has_new_leader: bool
) -> None:
    job = await leader.started(SERVICE)
    leader.clock.advance(ran_ms)
    await leader.beat(job)
    if has_new_leader:
        await leader.dispatcher.begin_term()
    record = await leader.lose_host(job)
    assert (record["state"], record["failed_attempts"]) == ("pending", 0)


async def test_service_takes_the_node_of_its_failure_only_as_a_last_resort(leader: Restarting) -> None:
    job = await leader.started({**SERVICE, "retry_backoff_seconds": 0})
    await leader.exit(job, 1)
    idle = Offer(node="x", cpus=8, features=ALL)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(Offer(node="x", features=ALL), idle, 8))
    await leader.start(job, "w")
    await leader.exit(job, 1)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(idle, idle, 8))
    claims = (leader.dispatcher.placement.claim(worker, wait_seconds=0) for worker in ("w", "x"))
    assert [len(jobs) for jobs, _ in await asyncio.gather(*claims)] == [0, 1]


async def test_record_of_a_service_is_bounded_and_its_node_is_not_blamed(leader: Restarting) -> None:
    job = await leader.started({**SERVICE, "retry_backoff_seconds": 0})
    for attempt in range(1, 121):
        leader.apply(c.KeepLogs(leader.clock.now, (c.AttemptLog(job, attempt, 0, 1, 1, True),), "w", ROOT))
        await leader.exit(job, attempt % 2, outputs=Outputs(ROOT, 1, 1).packed(), metrics=b"{}")
        await leader.start(job)
    assert len(leader.record(job)["history"]) <= MAX_HISTORY
    for table in ("outputs", "stored_logs", "metrics"):
        assert leader.state._run(f"SELECT count(*) FROM {table}").fetchone() == (KEPT_ATTEMPTS,)
    assert leader.dispatcher.maintenance._failing.failed_last("w", 1) == []


async def test_drain_without_a_deadline_moves_only_services(leader: Restarting) -> None:
    job = await leader.started(SERVICE)
    await leader.started({})
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="repair")
    await leader.turn()
    assert leader.notices("w") == [StopNotice(job, 1, "drained")]


@pytest.mark.parametrize(("fields", "is_stuck"), [(SERVICE, False), (INTERACTIVE, False), ({}, True)])
async def test_silence_is_not_a_stall(leader: Restarting, fields: dict[str, Any], is_stuck: bool) -> None:
    job = await leader.started(fields)
    leader.clock.advance(DAY)
    await leader.beat(job)
    assert bool(leader.dispatcher.attempts.stuck(3_600_000)) == is_stuck


@pytest.mark.parametrize("others", [0, 600], ids=["small batch", "large batch"])
async def test_name_belongs_to_one_unfinished_service_of_a_user(leader: Restarting, others: int) -> None:
    async def submit(key: str = "") -> str:
        bodies = [{"command": ["true"], **job} for job in [SERVICE, *[{}] * others]]
        return (await leader.dispatcher.submitter.submit(bodies, batch=True, key=key, digest=""))["ids"][0]

    first = await submit("key")
    assert await submit("key") == first
    with pytest.raises(Refused, match=f"the service web already exists as job {first}"):
        await submit()
    await leader.post({**SERVICE, "user": "ann"}, {**SERVICE, "user": "ann", "name": "other"})
    await leader.dispatcher.operator.cancel([first], "replaced", key="")
    second = await submit()
    assert leader.reader.services_named("web").keys() == {None, "ann"}
    with pytest.raises(Refused, match=f"already exists as job {second}"):
        await leader.dispatcher.operator.retry(first, key="")
    with pytest.raises(InvalidInput, match="an earlier job of this batch"):
        await leader.post(*[{**SERVICE, "name": "twice"}] * 2)


@pytest.mark.parametrize("cause", ["exit", "preempted", "drained", "lease_lapsed", "released: stuck"])
async def test_interactive_job_never_runs_again(leader: Restarting, cause: str) -> None:
    job = await leader.started(INTERACTIVE)
    assert not leader.record(job)["preemptible"]
    with pytest.raises(Refused, match="never runs a second time"):
        await leader.dispatcher.operator.release([job], "operator", key="")
    if cause == "lease_lapsed":
        await leader.lose_host(job)
    elif cause.startswith("released"):
        await leader.dispatcher.release_in_progress([job], "stuck")
    else:
        await leader.exit(job, 1, cause)
    assert (leader.record(job)["state"], leader.record(job)["reason"]) == ("failed", cause)
    with pytest.raises(Refused, match="never runs a second time"):
        await leader.dispatcher.operator.retry(job, key="")


async def test_unstarted_interactive_job_and_group_of_that_name_are_released(leader: Restarting) -> None:
    plain = await leader.started({"group": "interactive"})
    (claimed,) = await leader.post(INTERACTIVE)
    await leader.claim("w", ALL)
    await leader.dispatcher.release_in_progress([plain, claimed], "stuck")
    assert [leader.record(job)["state"] for job in (plain, claimed)] == ["pending", "pending"]


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"service": True}, "name"),
        ({**SERVICE, "name": "1web"}, "name"),
        ({**SERVICE, **INTERACTIVE}, "interactive"),
        ({**SERVICE, "array": 2}, "array"),
        ({**SERVICE, "max_attempts": 3}, "max_attempts"),
        ({**SERVICE, "unique_key": "k"}, "unique_key"),
        ({**SERVICE, "publish": "model"}, "outputs"),
        ({**SERVICE, "publish": "model", "outputs": "model", "publish_if": "has_outputs"}, "publish_if"),
        ({**SERVICE, "publish": "model", "outputs": "model", "cwd": "/data"}, "cwd"),
        ({**SERVICE, "ready_path": "health"}, "ready_path"),
        ({"ready_path": "/"}, "ready_path"),
        ({"port": 80}, "port"),
        ({"idle_seconds": 0}, "idle_seconds"),
        ({**INTERACTIVE, "max_attempts": 2}, "max_attempts"),
        ({**INTERACTIVE, "folder": False}, "folder"),
    ],
)
async def test_contradictory_fields_are_rejected(leader: Restarting, fields: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidInput) as error:
        await leader.post(fields)
    assert error.value.field == f"jobs[0].{field}"
