"""Any node returns a job's processes and stacks, by querying the node that runs it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coordination.queue import commands as c
from p2p.loops.process_watch import JobView
from tests.unit.p2p.api.boxes import Boxes, boxes
from tests.unit.p2p.worker.inspection.test_processes import process


@pytest.fixture
async def led(tmp_path: Path) -> AsyncIterator[Boxes]:
    """`a` leads, and knows `b`."""
    async with boxes(tmp_path) as made:
        await made.elect(made.a)
        made.a.cluster.ways = {"b": (made.b.address, ())}
        yield made


async def running(led: Boxes, *, on: str) -> str:
    job: str = (await led.a.dispatcher.submitter.submit([{"command": ["true"]}], batch=True, key="", digest=""))["ids"][
        0
    ]
    (row,) = led.queue.reader.jobs(filters={}, limit=1, before=None)[0]
    await led.a.dispatcher.propose(c.Claim(led.a.clock.now_ms(), on, (c.Pick(row["number"], None),)))
    now = led.a.clock.now_ms()
    await led.a.dispatcher.propose(c.Begin(now, on, (c.Began(job, 1, now),)))
    return job


async def test_processes_come_from_the_jobs_node(led: Boxes) -> None:
    job = await running(led, on="b")
    led.b.views[job, 1] = JobView([process(5, "train")], 0, 0, None)
    told = await led.a.ask("GET", f"/jobs/{job}/processes")
    assert (told.status, told.body["node"]) == (200, "b")
    assert told.body["says"] == "it has done nothing for 40 min: `train` (pid 5) waits for a lock"
    assert told.body["processes"][0]["says"] == "waits for a lock"
    assert (await led.a.ask("GET", f"/jobs/{job}/processes?node=c")).status == 404
    del led.b.views[job, 1]
    told = await led.a.ask("GET", f"/jobs/{job}/processes")
    assert (told.status, told.body["says"], told.body["processes"]) == (200, "it has no process now", [])


async def test_stack_is_taken_and_saved_on_the_jobs_node(led: Boxes) -> None:
    job = await running(led, on="b")
    assert (await led.a.ask("GET", f"/jobs/{job}/stack")).detail == f"no stack of job {job} is kept"
    assert (await led.a.ask("POST", f"/jobs/{job}/stack", {})).detail == f"job {job} does not run on b now"
    led.b.views[job, 1] = JobView([], 0, 0, None)
    taken = (await led.a.ask("POST", f"/jobs/{job}/stack", {})).body
    assert (taken["node"], taken["text"].splitlines()[2]) == ("b", "train (train.py:7)")
    assert (await led.a.ask("GET", f"/jobs/{job}/stack")).body == taken
    assert (await led.a.ask("GET", f"/jobs/{job}/stack?attempt=1")).body == taken


async def test_unreachable_node_is_named_in_the_error(led: Boxes) -> None:
    job = await running(led, on="b")
    await led.b.stop()
    told = await led.a.ask("GET", f"/jobs/{job}/processes")
    assert told.status == 503
    assert told.detail.startswith("the job's node b is unreachable")
