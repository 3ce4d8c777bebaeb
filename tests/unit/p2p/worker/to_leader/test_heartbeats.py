"""What a worker's heartbeats tell the leader, and how they get through a slow link."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from coordination.job_warnings import NOT_DELIVERED
from p2p.system.tasks import cancel_all
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.to_leader import heartbeats as module
from p2p.worker.to_leader.heartbeats import HeartbeatSender
from tests.support.patience import HUNG


async def test_warning_that_has_ended_is_withdrawn_once(tmp_path):
    leader = MagicMock(heartbeat=AsyncMock(return_value=([], [])), notice_seconds=0, mono_ms=lambda: 0)
    callbacks = {"sample": AsyncMock(), "stop": AsyncMock(), "on_error": print}
    heartbeats = HeartbeatSender(leader, MagicMock(jobs={}), heartbeat_seconds=1, lease_seconds=9, **callbacks)
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({}), directory=str(tmp_path))
    late = NOT_DELIVERED("late", path="games")
    sent = []
    for warnings in ([late], [], []):
        job.following.warnings["games"] = warnings
        await heartbeats.send([job], {}, first=False)
        sent.append([warning.text for warning in leader.heartbeat.call_args.kwargs["warnings"]])
    assert sent == [[late["message"]], [""], []]


class SlowLeader:
    """Responds to a heartbeat when the test resolves its future."""

    notice_seconds = 0

    def __init__(self, folder):
        self.now_ms = 0
        self.received = asyncio.Queue()
        self.stopped = asyncio.Queue()
        self.job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({"fence": "strict"}), directory=str(folder))
        self.heartbeats = HeartbeatSender(
            self,
            MagicMock(jobs={self.job.key: self.job}),
            heartbeat_seconds=0.01,
            lease_seconds=30,
            sample=AsyncMock(return_value={}),
            stop=self.stopped.put,
            on_error=print,
        )

    def mono_ms(self):
        return self.now_ms

    async def heartbeat(self, *_, is_delayed=False, **__):
        response = asyncio.Future()
        self.received.put_nowait((response, is_delayed))
        await response
        return [], []


@pytest.fixture
async def slow(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "LATE_SECONDS", 0.01)
    monkeypatch.setattr(module, "PROMPT_SECONDS", 0.01)
    leader = SlowLeader(tmp_path)
    leader.now_ms = 10_000
    task = asyncio.create_task(leader.heartbeats.run())
    yield leader
    await cancel_all([task])


@pytest.mark.parametrize("is_dead", [False, True], ids=["full uplink", "dead connection"])
async def test_leases_are_renewed_by_a_late_heartbeat_or_by_the_next(slow, is_dead):
    async with asyncio.timeout(HUNG):
        first, is_first_delayed = await slow.received.get()
        second, is_second_delayed = await slow.received.get()
        (second if is_dead else first).set_result(None)
        assert await slow.stopped.get() == []
    assert (is_first_delayed, is_second_delayed) == (False, True)
    assert (first.cancelled(), second.cancelled()) == (is_dead, False)
    slow.now_ms = 39_000
    assert not slow.heartbeats.leases_lapsed


async def test_strict_job_is_stopped_in_time_while_its_heartbeats_wait(slow):
    async with asyncio.timeout(HUNG):
        first, _ = await slow.received.get()
        slow.now_ms = 24_000
        assert await slow.stopped.get() == [("a", 1, "lease_lost")]
    assert not first.done()


async def test_start_during_a_heartbeat_is_still_to_be_reported(slow):
    async with asyncio.timeout(HUNG):
        first, _ = await slow.received.get()
        slow.job.started_ms = 5
        first.set_result(None)
        await slow.stopped.get()
    assert not slow.job.heartbeat.start_reported
