"""A runner that holds nothing ends when nobody has come to it for a while: its orchestrator was killed."""

from __future__ import annotations

import asyncio
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.patience import HUNG
from tests.unit.p2p.runner.altered import altered
from tests.unit.p2p.runner.conftest import Node

# Only after SIGUSR1, so that a test has all the time it needs to connect.
IMPATIENT = "signal.signal(signal.SIGUSR1, lambda *_: setattr(daemon, 'ALONE_SECONDS', 0.2))"


def test_a_runner_to_which_nobody_comes_ends(tmp_path: Path) -> None:
    with altered(tmp_path / "runner", IMPATIENT) as runner:
        runner.send_signal(signal.SIGUSR1)
        assert runner.wait(HUNG) == 0


async def test_a_runner_that_holds_an_end_waits_for_whoever_takes_it(node: Node) -> None:
    with altered(node.directory, IMPATIENT) as runner:
        await node.connect()
        runner.send_signal(signal.SIGUSR1)
        report = await node.run("j", "true")
        await node.client.close()
        with pytest.raises(subprocess.TimeoutExpired):  # it looks once a second
            await asyncio.to_thread(runner.wait, 2.5)
        assert [known.key for known in await node.connect()] == [report.key]
        await node.client.ack([report.key])
        await node.client.close()
        assert await asyncio.to_thread(runner.wait, HUNG) == 0
