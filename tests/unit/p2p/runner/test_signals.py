"""The runner handles every signal type, even during a flood or with an inherited disposition."""

from __future__ import annotations

import asyncio

from tests.support.patience import HUNG
from tests.unit.p2p.runner.altered import altered

FLOODED = """
def on_ack(self, keys):
    for _ in range(20_000):
        os.kill(os.getpid(), signal.SIGCHLD)
    os.kill(os.getpid(), signal.SIGTERM)
daemon.RunnerDaemon.on_ack = on_ack
"""


async def test_sigterm_is_handled_among_thousands_of_sigchlds(node):
    """All of the signals arrive within one iteration of the event loop."""
    with altered(node.directory, FLOODED) as runner:
        await node.connect()
        await node.client.ack([("any", 1)])
        assert await asyncio.to_thread(runner.wait, HUNG) == 0


async def test_a_runner_whose_parent_ignored_sigchld_gets_exit_codes(node):
    with altered(node.directory, "signal.signal(signal.SIGCHLD, signal.SIG_IGN)"):
        await node.connect()
        assert (await node.run("job", "exit 7")).exit_code == 7
