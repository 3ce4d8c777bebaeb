"""What an order has of its hosts, and when it has them no more."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from p2p.deploy.host_pool import HostPool, spread
from p2p.errors import Failed


class Drowsy:
    """A host whose hold ends when nobody has been heard for too long."""

    name = "a"

    def __init__(self) -> None:
        self.silence = asyncio.Event()

    async def order(self, op: str, *, held: asyncio.Event, **_: Any) -> None:
        held.set()
        await self.silence.wait()
        raise Failed(f"{self.name}: {op} ended with -14")


async def test_an_order_knows_when_its_hosts_are_not_kept_for_it_any_more() -> None:
    """A laptop that was closed in the middle of a restart: another order may have begun, and stop a second voter."""
    host, inventory = Drowsy(), SimpleNamespace(hosts=[SimpleNamespace(name="a")])
    async with HostPool([], inventory, lambda *_: None, parallel=1) as crew:  # type: ignore[arg-type]
        crew.hosts = {"a": host}  # type: ignore[dict-item]
        assert not crew.holds
        await crew.hold("restart", rolls=True)
        assert crew.holds
        host.silence.set()
        await asyncio.sleep(0.01)
        assert not crew.holds


@pytest.mark.parametrize("parallel", [1, 3])
async def test_hosts_are_asked_so_many_at_a_time(parallel: int) -> None:
    together = [0]

    async def act(host: str) -> str:
        together.append(together[-1] + 1)
        for _ in range(9):
            await asyncio.sleep(0)
        together.append(together[-1] - 1)
        return host

    hosts = dict.fromkeys(range(7), "h")
    assert await spread(hosts, act, parallel) == (hosts, {}) and max(together) == parallel
