"""Each piece of recurring work has one count of failures, which its delay, `/populator` and the alerts all read."""

import pytest

from coordination.causes import ROLLED_BACK
from coordination.leader.voters import UPGRADED, Voters
from coordination.queue import commands as c
from tests.unit.coordination.leader.series.conftest import INFERENCE
from tests.unit.coordination.leader.series.test_recurring_work import LOOP, alerts, fail, next_run, schedule

PLAY = "kinds:\n  play: {command: [./play], params: {n: 0}, populate: {pending: 60}}"
VARIED = PLAY.replace("60", f"60, vary: {{n: {list(range(20))}}}")
PAUSING_LOOP = LOOP.replace("{jobs:", "{on_failure: pause, jobs:")
REASON = f"{ROLLED_BACK} to loops/main@1"


def counts(fleet):
    return {(streak.type, streak.name): streak.failures for streak in fleet.reader.streaks.all()}


@pytest.mark.parametrize("text", [PLAY, VARIED], ids=["plain", "varied"])
async def test_short_outage_gives_the_first_delay_and_the_same_number_everywhere(fleet, text):
    await fleet.define(text)
    await fleet.populate()
    fleet.finish_all(ok=False)
    why = await fleet.why("play")
    assert "paused: 10 jobs in a row failed" in why and "next in 9 s" in why
    assert "the last 10 jobs of kind play failed" in (await alerts(fleet))["kind_failing:play"]


async def test_changed_kind_starts_its_count_again_and_keeps_its_alert_until_a_job_succeeds(fleet):
    await fleet.define(INFERENCE)
    fleet.put("uploads", "batch")
    for _ in range(5):
        fleet.clock.advance(3_600_000)
        fail(fleet, await fleet.next("infer"))
    await fleet.define(INFERENCE.replace("./infer", "./still-broken"))
    id = await fleet.next("infer")
    assert "failed under an earlier definition" in (await alerts(fleet))["kind_failing:infer"]
    fail(fleet, id)
    assert await fleet.why("infer") == f"1 job in a row failed, most recently {id}, next in 9 s"
    assert "the last job of kind infer failed" in (await alerts(fleet))["kind_failing:infer"]
    fleet.clock.advance(10_000)
    fleet.run(await fleet.next("infer"))
    assert (await alerts(fleet), counts(fleet)) == ({}, {})


async def test_few_broken_variants_do_not_pause_the_others(fleet):
    await fleet.define(VARIED.replace("60", "200"))
    await fleet.populate()
    for id in fleet.ids("play"):
        if int(fleet.reader.job(id)["params"]["n"]) < 3:
            fail(fleet, id)
    assert await fleet.populate() == 30
    assert min(int(fleet.reader.job(id)["params"]["n"]) for id in fleet.ids("play")) == 3


@pytest.mark.parametrize("writes_nothing", [False, True])
async def test_loop_retries_by_default_with_a_growing_delay_and_an_alert(fleet, writes_nothing):
    await fleet.define(LOOP)
    await fleet.populate()
    for delay in (10, 20, 40):
        fleet.run(fleet.ids("command")[0])
        fleet.run(fleet.ids("command")[0], ok=writes_nothing)
        await fleet.elect()
        fleet.clock.advance(delay * 1_000 - 2_000)
        assert "next in 1 s" in (why := await fleet.why("loops/main"))
        assert await fleet.populate() == 2
    alert = (await alerts(fleet))["loop_failing:main"]
    assert "3 times in a row" in why and "the last 3 iterations" in alert
    assert ("wrote nothing" in alert) == writes_nothing


async def test_failed_job_of_a_retrying_loop_can_be_retried_by_hand(fleet):
    await fleet.define(LOOP)
    fail(fleet, id := await fleet.next("command"))
    await fleet.dispatcher.operator.retry(id, key="")
    assert await fleet.populate() == 0
    fleet.run(id)
    fleet.run(fleet.ids("command")[0], "state")
    assert counts(fleet) == {}


async def test_changing_the_kind_of_a_loop_starts_its_count_again(fleet):
    text = "kinds: {step: {command: [%s]}}\nloops: {main: {jobs: [kind: step]}}"
    for program in ("broken", "still-broken"):
        await fleet.define(text % program)
        fail(fleet, await fleet.next("step"))
        assert counts(fleet)["loop", "loops/main"] == 1


@pytest.mark.parametrize("text", [LOOP, PAUSING_LOOP], ids=["retry", "pause"])
@pytest.mark.parametrize("first", ["", "array: 1-2, "], ids=["job", "array"])
@pytest.mark.parametrize("is_last_cancelled_directly", [False, True])
async def test_rolled_back_iteration_is_no_failure_and_starts_again(fleet, text, first, is_last_cancelled_directly):
    await fleet.define(text.replace("name: play, ", first))
    await fleet.populate()
    ids = fleet.ids("command", "waiting") * is_last_cancelled_directly + fleet.ids("command")
    fleet.apply(c.Cancel(fleet.clock.now, tuple(ids), REASON))
    await fleet.elect()
    assert await fleet.populate() == 2
    assert (counts(fleet), await fleet.problems()) == ({}, [])


async def test_iteration_that_its_loop_abandons_is_no_failure(fleet):
    await fleet.define(LOOP)
    await fleet.populate()
    fleet.put("loops/main", "state")
    assert await fleet.populate() == 2
    assert counts(fleet) == {}


@pytest.mark.parametrize("job", [{}, {"array": "1-2"}])
@pytest.mark.parametrize(("reason", "expected"), [(REASON, {}), ("enough", {("schedule", "report"): 1})])
async def test_rolled_back_run_is_no_failure_of_its_schedule(fleet, job, reason, expected):
    await schedule(fleet, **job)
    fleet.apply(c.Cancel(fleet.clock.now, (await next_run(fleet),), reason))
    assert counts(fleet) == expected


async def test_rolled_back_job_is_no_failure_of_its_series(fleet):
    await fleet.define(INFERENCE)
    fleet.put("uploads", "batch")
    fleet.apply(c.Cancel(fleet.clock.now, (await fleet.next("infer"),), REASON))
    assert (await fleet.populate(), counts(fleet)) == (1, {})


@pytest.mark.parametrize("text", [PLAY, VARIED], ids=["plain", "varied"])
@pytest.mark.parametrize("is_fixed", [False, True])
async def test_counts_of_release_0_6_hold_during_and_after_the_upgrade(fleet, text, is_fixed):
    fleet.dispatcher.voters = lambda: Voters(are_upgraded=False, outdated=("n2",))
    await fleet.define(text)
    await fleet.populate()
    fleet.finish_all(ok=False)
    if is_fixed:
        await fleet.define(text.replace("./play", "./fixed"))
    assert ("paused: 10 jobs" in await fleet.why("play")) != is_fixed
    before = fleet.reader.streaks.all()
    assert not fleet.reader.streaks.has_one_count()

    fleet.dispatcher.voters = lambda: UPGRADED
    assert ("paused: 10 jobs" in await fleet.why("play")) != is_fixed
    assert fleet.reader.streaks.has_one_count() and fleet.reader.streaks.all() == before
    fleet.clock.advance(10_000)
    await fleet.populate()
    fleet.finish_all(ok=False)
    assert counts(fleet)["series", "play"] == (10 if is_fixed else 11)
    assert not fleet.state._db.execute("SELECT 1 FROM series WHERE failures").fetchall()
