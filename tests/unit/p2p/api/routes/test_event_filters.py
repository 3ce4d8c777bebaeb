"""Filtering the event stream by job, array or group."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.support.patience import HUNG
from tests.unit.p2p.api.boxes import Box, boxes


async def heard(box: Box, query: str, last: str) -> list[str]:
    """Returns the jobs of the replayed events, up to the job `last`."""
    found: list[str] = []
    async with (
        asyncio.timeout(HUNG),
        aiohttp.ClientSession() as session,
        session.get(f"http://{box.address}/events?after=0&{query}") as stream,
    ):
        assert stream.status == 200, await stream.text()
        async for line in stream.content:
            if line.startswith(b"data: "):
                event: dict[str, Any] = json.loads(line[6:])
                found.append(event.get("job", event["event"]))
                if found[-1] == last:
                    return found
    return found


@pytest.mark.parametrize("asked", ["a", "b", "c"])
async def test_only_matching_events_are_sent(tmp_path: Path, asked: str) -> None:
    async with boxes(tmp_path) as made:
        await made.elect(made.a)
        ids = []
        for more in ({}, {"group": "sweep"}, {"array": "1-2"}, {"group": "sweep"}):
            ids.append(str((await made.b.ask("POST", "/jobs", {"command": ["true"], **more})).body["id"]))
        plain, first, array, second = ids
        made.c.cluster.copy = False  # it knows no groups, so it relays the request
        made.c.cluster.others = [(made.b.name, made.b.address)]  # type: ignore[list-item]
        made.c.cluster.ways = {"b": (made.b.address, ())}
        box = getattr(made, asked)
        assert await heard(box, "group=sweep", second) == [first, second]
        assert await heard(box, f"jobs={plain},{array}", f"{array}.2") == [plain, f"{array}.1", f"{array}.2"]
