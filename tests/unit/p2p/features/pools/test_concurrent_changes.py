"""An operator's change of a pool is repeated if the pools' loop has changed the same record just before."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock

from coordination.queue import commands as c
from p2p.features.pools import routes
from tests.unit.coordination.drive import Queue


async def test_write_that_the_queue_rejects_as_outdated_is_repeated(monkeypatch):
    queue = Queue()
    queue.apply(c.ChangeAccess(queue.now, (c.AccessChange("machine", "m", "starting", None),)))
    readings, results = iter(["requested", "starting"]), []

    async def write(stored):
        results.append(queue.apply(c.ChangeAccess(queue.now, (c.AccessChange("machine", "m", "", stored),))))
        if isinstance(results[-1], Exception):
            raise results[-1]

    loop = SimpleNamespace(store=SimpleNamespace(read=AsyncMock(side_effect=readings)), on_changed=lambda name: None)
    monkeypatch.setattr(routes, "_report", AsyncMock())
    await routes._change(SimpleNamespace(app={routes.LOOP: loop}), "rented", write)
    assert [isinstance(result, Exception) for result in results] == [True, False]
