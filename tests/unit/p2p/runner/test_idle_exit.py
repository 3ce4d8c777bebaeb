"""A runner without attempts exits if no client connects for a while, as happens after its orchestrator is killed."""

from __future__ import annotations

import asyncio
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.patience import HUNG
from tests.unit.p2p.runner.altered import altered
from tests.unit.p2p.runner.conftest import Node

# Shortens the timeout only on SIGUSR1, so that a test has enough time to connect first.
IMPATIENT = "signal.signal(signal.SIGUSR1, lambda *_: setattr(daemon, 'ALONE_SECONDS', 0.2))"


def test_idle_runner_without_a_client_exits(tmp_path: Path) -> None:
    with altered(tmp_path / "runner", IMPATIENT) as runner:
        runner.send_signal(signal.SIGUSR1)
        assert runner.wait(HUNG) == 0


async def test_runner_stays_until_its_results_are_acknowledged(node: Node) -> None:
    with altered(node.directory, IMPATIENT) as runner:
        await node.connect()
        runner.send_signal(signal.SIGUSR1)
        report = await node.run("j", "true")
        await node.client.close()
        with pytest.raises(subprocess.TimeoutExpired):  # the runner checks once a second
            await asyncio.to_thread(runner.wait, 2.5)
        assert [known.key for known in await node.connect()] == [report.key]
        await node.client.ack([report.key])
        await node.client.close()
        assert await asyncio.to_thread(runner.wait, HUNG) == 0
