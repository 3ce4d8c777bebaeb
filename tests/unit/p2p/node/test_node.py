"""A whole node in this process: it starts, leads and stops."""

from __future__ import annotations

import asyncio
import gc
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from config.settings import load
from p2p.features.on_node import FEATURES
from p2p.node import Node, host
from tests.support.patience import HUNG


@pytest.fixture
def make_node(tmp_path: Path) -> Callable[[], Node]:
    """A factory for nodes that share one data directory and run no jobs."""
    folders = ["--data-dir", str(tmp_path / "n1"), "--log-dir", str(tmp_path / "logs")]
    return lambda: Node(
        load(["--host", "127.0.0.1", "--port", "0", "--no-worker", "--no-populate", *folders]), FEATURES
    )


async def run(node: Node, ready: Callable[[Node], None]) -> None:
    """Run the node until it stops, then restore the signal handlers and the garbage collector."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        async with asyncio.timeout(HUNG):
            await node.run(ready=ready)
    finally:
        gc.unfreeze()
        for number, handler in handlers.items():
            asyncio.get_running_loop().remove_signal_handler(number)
            signal.signal(number, handler)


async def test_single_node_is_leader_by_the_time_it_is_ready(make_node: Callable[[], Node]) -> None:
    led = []

    def ready(node: Node) -> None:
        led.append(node.dispatcher.leads)
        node.shutdown.request()

    await run(make_node(), ready)
    assert led == [True]


async def test_node_can_be_stopped_while_it_waits_for_the_data_directory_lock(make_node: Callable[[], Node]) -> None:
    before, node = make_node(), make_node()
    await host.lock_data_dir(before)
    node.shutdown.request()
    await run(node, lambda _: pytest.fail("it has started"))
    await before.stop()
