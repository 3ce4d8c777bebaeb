"""A cancelled call collects the program that it started, because the event loop may close right afterwards."""

from __future__ import annotations

import asyncio

import pytest

from p2p.monitoring.alerting.delivery.command import Command
from p2p.monitoring.alerting.delivery.notice import AlertNotice
from p2p.runner.launch import launch

NOTICE = AlertNotice("job", "job/a/1", "job_end", "info", "done", "notify", "n1", 1.0, 1.0)
CALLS = {
    "alert": lambda folder: Command(["sleep"], timeout_seconds=600).send(NOTICE),
    "runner": lambda folder: launch(folder, timeout_seconds=600),
}


@pytest.mark.parametrize("call", CALLS)
async def test_program_has_exited_when_its_cancelled_call_returns(call, tmp_path, monkeypatch):
    await check_cancelled_call(lambda: CALLS[call](tmp_path), monkeypatch)


async def check_cancelled_call(call, monkeypatch):
    started, create = [], asyncio.create_subprocess_exec

    async def start_and_cancel(*command, **options):
        started.append(await create("sleep", "600", **{**options, "executable": None}))
        asyncio.current_task().cancel()
        return started[0]

    monkeypatch.setattr(asyncio, "create_subprocess_exec", start_and_cancel)
    with pytest.raises(asyncio.CancelledError):
        await call()
    assert started[0].returncode is not None
