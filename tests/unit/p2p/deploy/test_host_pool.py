"""Host locks and parallelism in `HostPool`."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from p2p.deploy.host_pool import HostPool, spread
from p2p.system.errors import CommandFailed


class ExpiringHost:
    """A host whose lock expires when the client has been silent for too long."""

    name = "a"

    def __init__(self) -> None:
        self.silence = asyncio.Event()

    async def order(self, op: str, *, held: asyncio.Event, **_: Any) -> None:
        held.set()
        await self.silence.wait()
        raise CommandFailed(f"{self.name}: {op} ended with -14")


async def test_pool_detects_that_its_host_locks_expired() -> None:
    """If a laptop sleeps during a restart, another command may take the locks and stop a second voter."""
    host, inventory = ExpiringHost(), SimpleNamespace(hosts=[SimpleNamespace(name="a")])
    async with HostPool([], inventory, lambda *_: None, parallel=1) as pool:  # type: ignore[arg-type]
        pool.hosts = {"a": host}  # type: ignore[dict-item]
        assert not pool.holds
        await pool.hold("restart", rolls=True)
        assert pool.holds
        host.silence.set()
        await asyncio.sleep(0.01)
        assert not pool.holds


@pytest.mark.parametrize("parallel", [1, 3])
async def test_spread_limits_concurrency(parallel: int) -> None:
    together = [0]

    async def act(host: str) -> str:
        together.append(together[-1] + 1)
        for _ in range(9):
            await asyncio.sleep(0)
        together.append(together[-1] - 1)
        return host

    hosts = dict.fromkeys(range(7), "h")
    assert await spread(hosts, act, parallel) == (hosts, {}) and max(together) == parallel
