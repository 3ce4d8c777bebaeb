"""Which requests to stop a node first wait for its jobs to finish or move."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from config.settings import WorkerSettings
from coordination.leader.files.departures import Remaining
from p2p.node.shutdown import Shutdown
from tests.support.patience import HUNG

SPOT = WorkerSettings(drain_on_sigterm=True, notice_seconds=HUNG)


class Worker:
    """A fake departure loop that has jobs until `drained` is set."""

    remaining = Remaining(("3 jobs have not finished or moved",))

    def __init__(self) -> None:
        self.asked, self.drained = asyncio.Event(), asyncio.Event()

    async def leave(self, seconds: float, *, stops_jobs_now: bool) -> None:
        self.stops_jobs_now = stops_jobs_now
        self.asked.set()
        await self.drained.wait()


@pytest.fixture
def worker() -> Any:
    return Worker()


@pytest.fixture(autouse=True)
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, str], None]:
    """Hides the real init system. The result adds a fake program that prints a line."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def add(program: str, line: str) -> None:
        (tmp_path / program).write_text(f"#!/bin/sh\necho {line}; exit 1")
        (tmp_path / program).chmod(0o755)

    return add


async def test_the_first_sigterm_on_a_spot_machine_waits_for_its_jobs(worker: Any) -> None:
    shutdown = Shutdown(SPOT)
    shutdown.on_sigterm()
    assert shutdown.requested
    draining = asyncio.create_task(shutdown.drain(worker))
    await worker.asked.wait()
    shutdown.request()  # by /admin/shutdown
    await asyncio.sleep(0)
    assert not draining.done()
    worker.drained.set()
    await draining


@pytest.mark.parametrize("again", ["on_sigterm", "on_sigint"])
async def test_a_second_signal_ends_the_wait(worker: Any, again: str) -> None:
    shutdown = Shutdown(SPOT)
    shutdown.on_sigterm()
    draining = asyncio.create_task(shutdown.drain(worker))
    await worker.asked.wait()
    getattr(shutdown, again)()
    await draining


async def test_drain_stops_when_the_notice_period_expires(worker: Any, caplog: pytest.LogCaptureFixture) -> None:
    shutdown = Shutdown(WorkerSettings(drain_on_sigterm=True, notice_seconds=0.01))
    shutdown.on_sigterm()
    await shutdown.drain(worker)
    assert caplog.messages[-1] == "the notice has expired; not safe to stop: 3 jobs have not finished or moved"


@pytest.mark.parametrize(
    ("settings", "requests"),
    [
        (WorkerSettings(), ["on_sigterm"]),
        (SPOT, ["on_sigint"]),
        (SPOT, ["request"]),
        (SPOT, ["request", "on_sigterm"]),
    ],
    ids=["SIGTERM", "SIGINT", "admin-shutdown", "SIGTERM-after-another-request"],
)
async def test_other_requests_leave_the_jobs_to_the_runner(
    worker: Any, settings: WorkerSettings, requests: list[str]
) -> None:
    shutdown = Shutdown(settings)
    for request in requests:
        getattr(shutdown, request)()
    await shutdown.wait()
    await shutdown.drain(worker)
    assert not worker.asked.is_set()


async def test_pool_node_continues_its_drain_after_a_second_sigterm(worker: Any) -> None:
    shutdown = Shutdown(SPOT, in_pool=True)
    shutdown.on_sigterm()
    shutdown.on_sigterm()
    draining = asyncio.create_task(shutdown.drain(worker))
    await worker.asked.wait()
    for _ in range(10):
        await asyncio.sleep(0)
    assert not draining.done()
    worker.drained.set()
    await draining


async def test_notice_is_given_before_the_wall_time_ends() -> None:
    shutdown = Shutdown(WorkerSettings(ends_at=time.time() + 3600.05, notice_seconds=3600))
    shutdown.watch_wall_time()
    assert not shutdown.requested
    assert await shutdown.comes_within(HUNG) and shutdown.has_notice


async def continues(shutdown: Shutdown, worker: Any, poll: Any = None) -> bool:
    """Whether a drain starts, and outlasts the signals so far."""
    draining = asyncio.create_task(shutdown.drain(worker, poll))
    asked = asyncio.create_task(worker.asked.wait())
    await asyncio.wait([draining, asked], return_when=asyncio.FIRST_COMPLETED)
    asked.cancel()
    for _ in range(20):
        await asyncio.sleep(0)
    is_draining = worker.asked.is_set() and not draining.done()
    worker.drained.set()
    await draining
    return is_draining


@pytest.mark.parametrize(("settings", "is_now"), [(WorkerSettings(), True), (SPOT, False)])
async def test_spot_node_stops_its_jobs_on_sigterm_unless_it_knows_its_notice(worker: Any, settings, is_now) -> None:
    shutdown = Shutdown(settings, is_spot=True)
    shutdown.on_sigterm()
    assert await continues(shutdown, worker) and worker.stops_jobs_now == is_now


@pytest.mark.parametrize(
    "requests", ["on_sigint", "request on_sigterm", "on_sigint on_sigterm", "on_sigterm on_sigint"]
)
async def test_our_own_restart_does_not_drain_a_spot_node(worker: Any, requests: str) -> None:
    shutdown = Shutdown(WorkerSettings(), is_spot=True)
    for request in requests.split():
        getattr(shutdown, request)()
    await shutdown.drain(worker)
    assert not worker.asked.is_set()


@pytest.mark.parametrize(
    ("program", "line", "drains"),
    [
        ("systemctl", "stopping", True),
        ("systemctl", "degraded", False),
        ("runlevel", "3 6", True),
        ("runlevel", "", False),
    ],
)
async def test_any_node_drains_while_its_system_shuts_down(worker: Any, system, program, line, drains) -> None:
    system(program, line)
    shutdown = Shutdown(WorkerSettings())
    shutdown.on_sigterm()
    shutdown.on_sigterm()  # from its supervisor
    assert await continues(shutdown, worker) == drains


@pytest.mark.parametrize("settings", [WorkerSettings(), SPOT], ids=["default", "drain_on_sigterm"])
@pytest.mark.parametrize(
    ("events", "drains"),
    [
        ("notice sigterm sigterm", True),
        ("sigterm sigterm", True),
        ("notice sigterm sigint", False),
        ("sigterm sigint notice", False),
    ],
)
async def test_only_sigint_stops_a_reclaimed_machine_early(worker: Any, settings, events: str, drains: bool) -> None:
    shutdown = Shutdown(settings)
    notice = partial(shutdown.on_provider_notice, HUNG, "gcp")

    async def poll() -> None:
        if "notice" not in events:  # a notice is delivered only once
            notice()

    for event in events.split():
        {"notice": notice, "sigterm": shutdown.on_sigterm, "sigint": shutdown.on_sigint}[event]()
    assert await continues(shutdown, worker, poll) == drains


async def test_sigterm_is_an_ordinary_stop_if_the_provider_has_no_notice(worker: Any) -> None:
    shutdown = Shutdown(WorkerSettings())
    shutdown.on_sigterm()
    await shutdown.drain(worker, partial(asyncio.sleep, 0))
    assert not worker.asked.is_set()


async def test_shorter_notice_of_the_provider_replaces_that_of_sigterm(worker: Any, caplog) -> None:
    shutdown = Shutdown(WorkerSettings(drain_on_sigterm=True, notice_seconds=86_400))
    shutdown.on_sigterm()
    shutdown.on_provider_notice(0.01, "gcp")
    await shutdown.drain(worker)
    assert caplog.messages[-1].startswith("the notice has expired")


@pytest.mark.parametrize(("seconds", "drains"), [(HUNG, True), (0, False)], ids=["immediately", "later"])
async def test_sigterm_that_the_keeper_passes_on_is_no_second_one(worker: Any, monkeypatch, seconds, drains) -> None:
    monkeypatch.setattr("p2p.node.shutdown.SAME_SHUTDOWN_SECONDS", seconds)
    shutdown = Shutdown(SPOT, has_keeper=True)
    shutdown.on_sigterm()
    shutdown.on_sigterm()
    assert await continues(shutdown, worker) == drains
