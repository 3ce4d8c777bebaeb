"""Long polls return when the job finishes, on any node and across leader changes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from coordination.queue import commands as c
from p2p.api.server import held_open
from tests.unit.p2p.api.boxes import Answer, Box, Boxes, boxes

ENDLESS = "300"  # longer than the test's timeout


@pytest.fixture
async def led(tmp_path: Path) -> AsyncIterator[Boxes]:
    async with boxes(tmp_path) as made:
        await made.elect(made.a)
        yield made


async def submit(box: Box, **job: Any) -> str:
    body = (await box.ask("POST", "/jobs", {"command": ["true"], **job})).body
    return str(body["id"])


async def end(led: Boxes, id: str, result: object = None, *, ok: bool = True) -> None:
    assert led.leader is not None
    number = led.queue.reader.job(id)["number"]  # type: ignore[index]
    dispatcher = led.leader.dispatcher
    await dispatcher.propose(c.Claim(led.leader.clock.now_ms(), "w", (c.Pick(number, None),)))
    body = json.dumps(result).encode()
    done = c.AttemptDone(id, 1, "w", ok, body, None if ok else "boom", 0 if ok else 1, False, 1, "exit")
    assert await dispatcher.results.finish((done,)) == [None]


async def held(led: Boxes, asked: Box, path: str) -> asyncio.Task[Answer]:
    """Starts the request, and returns its task once the leader is holding it open."""
    assert led.leader is not None
    app_waits = held_open.HeldOpen.waiting
    begun = asyncio.Event()

    def waiting(self: Any, jobs: Any) -> Any:
        begun.set()
        return app_waits(self, jobs)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(held_open.HeldOpen, "waiting", waiting)
        task = asyncio.create_task(asked.ask("GET", path))
        await begun.wait()
    return task


async def test_wait_returns_when_the_job_finishes(led: Boxes) -> None:
    job = await submit(led.b)
    waits = await held(led, led.b, f"/jobs/{job}?wait={ENDLESS}")
    other = await submit(led.a)
    await end(led, other)
    assert not waits.done()
    await end(led, job, {"loss": 0.5})
    told = (await waits).body
    assert (told["state"], told["result"]) == ("completed", {"loss": 0.5})
    assert (await led.b.ask("GET", f"/jobs/{job}?wait={ENDLESS}")).body["state"] == "completed", (
        "a finished job is returned immediately"
    )


async def test_wait_returns_at_its_timeout_or_deadline(led: Boxes) -> None:
    job = await submit(led.a)
    assert (await led.b.ask("GET", f"/jobs/{job}?wait=1")).body["state"] == "pending"
    late = await led.b.ask("GET", f"/jobs/{job}?wait={ENDLESS}", headers={"X-P2P-Deadline-Ms": "700"})
    assert (late.status, late.body["state"]) == (200, "pending"), "the caller's deadline counts too"


async def test_limit_on_waiting_requests_does_not_block_plain_reads(
    led: Boxes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(held_open, "MOST_WAITING", 0)
    job = await submit(led.a)
    assert (await led.b.ask("GET", f"/jobs/{job}?wait=1")).status == 429
    assert (await led.b.ask("GET", f"/jobs/{job}")).body["state"] == "pending"


async def test_wait_continues_at_the_next_leader(led: Boxes) -> None:
    job = await submit(led.a)
    waits = await held(led, led.c, f"/jobs/{job}?wait={ENDLESS}")
    await led.elect(led.b)
    await end(led, job, 42)
    assert (await waits).body["result"] == 42


async def test_wait_for_an_array_returns_when_all_members_finish(led: Boxes) -> None:
    array = await submit(led.a, array="1-2")
    waits = await held(led, led.b, f"/jobs/{array}?wait={ENDLESS}")
    await end(led, f"{array}.1")
    assert (await led.a.ask("GET", f"/jobs/{array}")).body["state"] != "completed"
    await end(led, f"{array}.2")
    assert (await waits).body["counts"]["completed"] == 2


async def test_wait_for_an_array_does_not_summarize_it_after_each_member(
    led: Boxes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(held_open, "LOOK_SECONDS", float(ENDLESS))
    array = await submit(led.a, array="1-3")
    reader, was_read = led.queue.reader, asyncio.Event()
    array_row = reader.array_row
    monkeypatch.setattr(reader, "array_row", lambda id: was_read.set() or array_row(id))
    monkeypatch.setattr(reader, "array", Mock(wraps=reader.array))
    waits = await held(led, led.a, f"/jobs/{array}?wait={ENDLESS}")
    for index in (1, 2, 3):
        await was_read.wait()
        was_read.clear()
        await end(led, f"{array}.{index}")
    assert (await waits).body["counts"]["completed"] == 3
    assert reader.array.call_count == 2


async def test_ended_after_returns_jobs_as_they_finish(led: Boxes) -> None:
    jobs = [await submit(led.a, group="sweep") for _ in range(3)]
    await end(led, await submit(led.a))  # of another group
    path = f"/jobs?group=sweep&wait={ENDLESS}&ended_after="
    waits = await held(led, led.b, f"{path}0")
    await end(led, jobs[1], {"loss": 1})
    first = (await waits).body
    assert [(job["id"], job["result"]) for job in first["jobs"]] == [(jobs[1], {"loss": 1})]
    waits = await held(led, led.c, path + first["cursor"])
    await end(led, jobs[0], ok=False)
    assert [(job["id"], job["state"]) for job in (await waits).body["jobs"]] == [(jobs[0], "failed")]


async def test_wait_is_woken_only_by_the_named_jobs(led: Boxes) -> None:
    first, second, array = await submit(led.a), await submit(led.a), await submit(led.a, array="1-2")
    waits = await held(led, led.b, f"/jobs?jobs={second},{array}&wait={ENDLESS}&ended_after=0")
    await end(led, first)
    assert not waits.done()
    await end(led, f"{array}.2")
    assert [job["id"] for job in (await waits).body["jobs"]] == [f"{array}.2"]


@pytest.mark.parametrize(
    ("query", "status", "field"),
    [
        ("wait=5", 422, "wait"),
        ("jobs=a", 422, "jobs"),
        ("ended_after=soon", 422, "ended_after"),
        ("ended_after=0&q=x", 422, "ended_after"),
        ("ended_after=0&jobs=,", 422, "jobs"),
        ("ended_after=0&jobs=nobody", 404, "jobs"),
        ("ended_after=0&wait=301", 422, "wait"),
    ],
)
async def test_invalid_query_names_the_parameter(led: Boxes, query: str, status: int, field: str) -> None:
    told = await led.b.ask("GET", f"/jobs?{query}")
    assert (told.status, told.body["field"]) == (status, field)
