"""The cost of listing jobs, and the secrets that responses must hide."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from config.settings import HealthSettings
from coordination.alerts import AlertBook
from coordination.clock import SystemClock
from coordination.daemon_manager import DaemonSupervisor
from coordination.errors import InvalidInput
from coordination.http.connection import Connection
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.monitoring.queue_stats import QueueStats
from coordination.leader.term.rounds import WorkerCapacity
from coordination.live import ROUTES, HttpBackend
from coordination.operations import Operations
from coordination.queue import commands as c
from coordination.scheduling import pending_reasons
from coordination.scheduling.fit import Offer
from coordination.unified_queue_populator import Populator
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LocalLeader]:
    async with leading(LocalLeader(str(tmp_path / "state.db"))) as leader:
        yield leader


@pytest.fixture
def operations(leader: LocalLeader) -> Operations:
    async def status() -> dict[str, Any]:
        return {}

    return Operations(
        leader.dispatcher,
        Populator(leader.dispatcher, enabled=False, totals={}),
        DaemonSupervisor(SystemClock(), leader.bus),
        AlertBook(leader.bus),
        HealthSettings(),
        status,
        Scheduler(leader.dispatcher),
        queue_stats=QueueStats(lambda: 0, lambda: T0),
    )


async def test_page_of_equal_jobs_checks_the_nodes_once(
    leader: LocalLeader, operations: Operations, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Checking a thousand jobs against a thousand nodes would block the leader for seconds."""
    jobs = [new_job(f"j{n}", requires='{"cpus":8.0}') for n in range(50)] + [new_job("other", requires='{"cpus":9.0}')]
    leader.apply(c.Submit(T0, tuple(jobs), "", ""))
    small = Offer(node="w", cpus=1)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(small, small, 1))
    await leader.dispatcher.placement.claim("w", wait_seconds=0)
    looks = []
    unmet = pending_reasons.unmet

    def count(*args: Any, **more: Any) -> Any:
        looks.append(args)
        return unmet(*args, **more)

    monkeypatch.setattr(pending_reasons, "unmet", count)
    page = await operations.jobs(filters={}, limit=100, before=None)
    assert len(page["jobs"]) == 51
    assert all("even when idle" in job["why_pending"] for job in page["jobs"])
    assert len(looks) == 4  # idle and current capacity, for each of two shapes


async def test_why_pending_does_not_grow_the_node_caches(leader: LocalLeader, operations: Operations) -> None:
    leader.apply(c.Submit(T0, (new_job("j", requires='{"cpus":8.0}'),), "", ""))
    small = Offer(node="w", cpus=1)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(small, small, 1))
    await leader.dispatcher.placement.claim("w", wait_seconds=0)
    await operations.job("j")
    node = leader.dispatcher.rounds.planner.candidates.nodes["w"]
    known = len(node._admitted)
    for _ in range(20):
        await operations.job("j")
    assert len(node._admitted) == known


async def test_the_credentials_of_a_recurring_job_are_not_shown(leader: LocalLeader, operations: Operations) -> None:
    job = {"command": ["true"], "env": {"API_KEY": "hunter2", "MODE": "fast"}}
    told = [
        await operations.put_schedule(name="s", cron="* * * * *", job=job),
        await operations.schedule("s"),
        (await operations.schedules())["schedules"][0],
    ]
    assert [row["schedule"]["job"]["env"] for row in told] == [{"API_KEY": "***", "MODE": "fast"}] * 3


async def test_password_of_an_input_url_is_shown_only_to_the_worker(
    leader: LocalLeader, operations: Operations
) -> None:
    job = {"command": ["true"], "inputs": {"data": "https://ann:hunter2@host.example/x"}}
    await operations.put_schedule(name="s", cron="* * * * *", job=job)
    spec = b'{"command":["true"],"inputs":{"data":{"url":"https://ann:hunter2@host.example/x"}}}'
    leader.apply(c.Submit(T0, (new_job("j", spec=spec), new_job("a", spec=spec, array="1-2")), "", ""))
    for shown in (
        await operations.job("j"),
        await operations.job("a"),
        await operations.jobs(filters={}, limit=10, before=None),
        await operations.schedule("s"),
    ):
        assert "https://ann:***@host.example/x" in repr(shown)
        assert "hunter2" not in repr(shown)
    assert "hunter2" in repr(await leader.dispatcher.attempts.describe([("j", 0)]))


@pytest.mark.parametrize("url", ["https://ann:hun/ter2@host.example/x", "http://ann:hun#ter2@h/x", "https:///x"])
async def test_malformed_input_url_is_rejected_without_showing_it(operations: Operations, url: str) -> None:
    with pytest.raises(InvalidInput, match="invalid host or port") as caught:
        await operations.put_schedule(name="s", cron="* * * * *", job={"command": ["true"], "inputs": {"data": url}})
    assert "hun" not in str(caught.value)


async def test_schedule_field_named_self_is_rejected(operations: Operations) -> None:
    with pytest.raises(InvalidInput) as error:
        await operations.put_schedule(**{"name": "s", "cron": "* * * * *", "job": {"command": ["true"]}, "self": 1})
    assert error.value.field == "self"


def test_every_name_in_a_path_is_filled_in(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    def exchange(self: Any, method: str, path: str, body: Any, **options: Any) -> Any:
        asked.append((method, path))
        return {}

    monkeypatch.setattr(Connection, "request", exchange)
    for operation, (_, path) in ROUTES.items():
        names = re.findall(r"\{(\w+)\}", path)
        HttpBackend("http://localhost:1", None).call(operation, **dict.fromkeys(names, "a/b"))
    assert not [path for _, path in asked if "{" in path or "?" in path]


async def test_follower_reports_the_same_jobs_per_node_as_the_leader(
    leader: LocalLeader, operations: Operations
) -> None:
    leader.apply(c.Submit(T0, (new_job("j"),), "", ""))
    leader.apply(c.Claim(T0, "w", (c.Pick(1, None),)))
    await asyncio.sleep(0)
    led = await operations.node_marks(["w", "v"])
    leader.dispatcher.end_term()
    assert {name: mark["jobs_left"] for name, mark in led.items()} == {"w": 1, "v": 0}
    assert await operations.node_marks(["w", "v"]) == led
