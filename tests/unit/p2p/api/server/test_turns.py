"""Large listings run one at a time, and small ones do not wait for them."""

import asyncio

import pytest

from tests.unit.p2p.api.boxes import boxes


@pytest.fixture
async def node(tmp_path):
    async with boxes(tmp_path, "a") as made:
        await made.elect(made.a)
        yield made.a


async def test_fifty_large_listings_run_one_at_a_time_and_a_small_one_passes_them(node, monkeypatch):
    read, limits, has_begun, may_end = node.operations.jobs, [], asyncio.Event(), asyncio.Event()
    arrived = asyncio.Semaphore(0)

    async def note_arrival(request):
        arrived.release()

    async def held_if_large(*, limit, **options):
        limits.append(limit)
        if limit > 1:
            has_begun.set()
            await may_end.wait()
        return await read(limit=limit, **options)

    monkeypatch.setattr(node.operations, "jobs", held_if_large)
    node.before = note_arrival
    large = asyncio.gather(*(node.ask("GET", "/jobs?limit=1000") for _ in range(50)))
    try:
        for _ in range(50):
            await arrived.acquire()
        await has_begun.wait()
        assert (await node.ask("GET", "/jobs?limit=1")).status == 200
        assert limits == [1000, 1]
    finally:
        may_end.set()
        answers = await large
    assert {answer.status for answer in answers} == {200}


@pytest.mark.parametrize(
    ("small", "large"),
    [
        ("/job_list", "/job_list?limit=1000"),
        ("/jobs?ended_after=0", "/jobs?ended_after=0&limit=1000"),
        ("/files?limit=10", "/files"),
        ("/results?jobs={job}", "/results?jobs={array}&limit=1"),
        ("/jobs/{job}/files", "/costs"),
    ],
)
async def test_only_a_large_listing_takes_a_turn(node, small, large):
    job = (await node.ask("POST", "/jobs", {"command": ["true"]})).body["id"]
    array = (await node.ask("POST", "/jobs", {"command": ["true"], "array": "1-200"})).body["id"]
    for path, takes_turn in ((small, False), (large, True)):
        assert (await node.ask("GET", path.format(job=job, array=array))).status == 200
        assert bool(node.context.turns) == takes_turn
