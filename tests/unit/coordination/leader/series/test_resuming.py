"""Kinds pause while their jobs fail, and come back by themselves, whatever leaders and clocks do."""

import pytest

from coordination.queue.retry import MAX_BACKOFF_MS

PLAY = "kinds:\n  play: {command: [./play], params: {n: 0}, populate: {pending: 30, total: 50}}"
VARIED = PLAY.replace("total: 50", f"total: 50, vary: {{n: {list(range(20))}}}")
HOUR = 3_600_000


@pytest.mark.parametrize("text", [PLAY, VARIED], ids=["plain", "varied"])
async def test_paused_kind_is_tried_after_a_growing_delay_and_reaches_its_total(fleet, text):
    await fleet.define(text)
    assert await fleet.populate() == 30
    for delay in (10, 20, 40, 80, 160, 320, 640, 1_280, 2_560, 3_600, 3_600):
        fleet.finish_all(ok=False)
        await fleet.elect()
        fleet.clock.advance(delay * 1_000 - 2_000)
        assert "next in 1 s" in await fleet.why("play")
        assert [await fleet.populate(), await fleet.populate()] == [1, 0]
    completed = 0
    while jobs := fleet.finish_all():
        completed += len(jobs)
        await fleet.populate()
    assert completed == 50 - 30 - 10
    assert await fleet.problems() == []


async def test_failures_use_up_the_total(fleet):
    await fleet.define(PLAY.replace("50", "3"))
    await fleet.populate()
    fleet.finish_all(ok=False)
    fleet.clock.advance(HOUR)
    assert await fleet.why("play") == "0 of 30 in the queue, 3 of 3 ever"


async def test_completion_under_an_earlier_definition_does_not_end_a_pause(fleet):
    await fleet.define(PLAY.replace("30", "2"))
    await fleet.populate()
    first, second = (fleet.start(id)["id"] for id in fleet.ids("play"))
    await fleet.define(PLAY.replace("./play", "./broken"))
    fleet.finish(first)
    await fleet.populate()
    fleet.finish_all(ok=False)
    fleet.finish(second)
    assert (await fleet.why("play")).startswith("paused")
    assert fleet.ids("play") == []


async def test_failures_under_an_earlier_definition_do_not_pause_the_fix(fleet):
    await fleet.define(PLAY.replace("./play", "./broken"))
    await fleet.populate()
    await fleet.define(PLAY)
    fleet.finish_all(ok=False)
    await fleet.elect()
    assert await fleet.why("play") == "0 of 30 in the queue, 30 of 50 ever"
    assert len(fleet.ids("play")) == 20


async def test_definition_from_a_clock_that_was_ahead_does_not_end_later_delays(fleet):
    fleet.clock.now += 8 * HOUR
    await fleet.define(PLAY)
    fleet.clock.now -= 8 * HOUR
    await fleet.populate()
    fleet.finish_all(ok=False)
    assert await fleet.populate() == 0


@pytest.mark.parametrize("step", [-400 * 24 * HOUR, -8 * HOUR, -120_000, 48 * HOUR])
async def test_interval_of_one_leader_ignores_steps_of_its_clock(fleet, step):
    await fleet.define(PLAY.replace("total: 50", "every_seconds: 86400"))
    await fleet.populate()
    fleet.finish_all()
    fleet.clock.now += step
    assert (await fleet.why("play")).endswith("next in 86399 s")


@pytest.mark.parametrize(("behind", "added"), [(120_000, 0), (400 * 24 * HOUR, 30)])
async def test_new_leader_keeps_the_interval_unless_the_earlier_clock_was_far_ahead(fleet, behind, added):
    await fleet.define(VARIED.replace("total: 50", "every_seconds: 86400"))
    await fleet.populate()
    fleet.clock.now -= behind
    for expected in (added, 0):
        fleet.finish_all()
        await fleet.elect()
        assert await fleet.populate() == expected


async def test_backoff_ends_after_a_corrected_clock_in_an_idle_queue(fleet):
    fleet.run(id := await fleet.job(retry_backoff_seconds=5), ok=False, retryable=True)
    fleet.clock.now -= 8 * HOUR
    await fleet.dispatcher.waiting.wake_due()
    fleet.clock.advance(MAX_BACKOFF_MS)
    await fleet.dispatcher.waiting.wake_due()
    assert fleet.reader.job(id)["state"] == "pending"
