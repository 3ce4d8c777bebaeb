"""The check of recurring work, on a real leader and queue."""

import pytest

from coordination.alert_catalogue import as_alerts
from coordination.alerts import AlertBook
from coordination.daemon_types import DaemonState
from coordination.leader.monitoring import recurring_facts, recurring_work, takeover
from coordination.queue import commands as c
from tests.unit.coordination.leader.series.conftest import INFERENCE

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
TRAIN = "kinds:\n  train: {command: [./train]}"
BOARDS = "kinds:\n  play: {command: [./play, '{board}'], keep: 1, populate: {pending: 2, vary: {board: [a, hex]}}}"
LOOP = "kinds: {}\nloops:\n  main: {jobs: [{name: play, command: [./play]}, {command: [./train], depends_on: ['#0']}]}"


async def health(fleet, daemon=DaemonState.RUNNING):
    return await fleet.populator.health(daemon, with_targets=False)


async def alerts(fleet, daemon=DaemonState.RUNNING):
    return as_alerts(recurring_work.check(await recurring_facts.gather(fleet.dispatcher, await health(fleet, daemon))))


def fail(fleet, id):
    fleet.run(id, ok=False, error="Traceback\nKeyError: 'lr'")


def delete_finished_jobs(fleet):
    fleet.apply(c.Prune(fleet.clock.now, ("completed", "failed", "cancelled"), fleet.clock.now + 1, 0, 1_000))


async def schedule(fleet, cron="0 3 * * *", **job):
    await fleet.scheduler.put("report", {"cron": cron, "job": {"command": ["./report"], **job}})


async def next_run(fleet):
    """Returns the schedule's last job after its next due time."""
    fleet.clock.advance(fleet.reader.next_schedule_ms() - fleet.clock.now)
    await fleet.turn()
    return fleet.reader.schedules()[0]["last_job"]


async def test_failures_of_a_users_kind_count_across_days_leaders_and_retention(fleet):
    await fleet.define(TRAIN)
    for _ in range(5):
        assert await alerts(fleet) == {}
        fleet.clock.advance(DAY)
        fail(fleet, id := await fleet.job(kind="train"))
        fleet.run(await fleet.job())
        delete_finished_jobs(fleet)
        await fleet.elect()
    message = (await alerts(fleet))["kind_failing:train"]
    assert all(part in message for part in ("last 5 jobs of kind train", "on w", "KeyError: 'lr'", f"logs {id}"))
    fleet.clock.advance(HOUR)
    assert await alerts(fleet) == {}, "no more work is due"


async def test_unrelated_commands_of_users_raise_nothing(fleet):
    await fleet.define(TRAIN)
    for _ in range(5):
        fail(fleet, await fleet.job())
    assert await alerts(fleet) == {}


@pytest.mark.parametrize(
    ("changed", "is_cleared"),
    [(TRAIN.replace("./train", "./broken"), False), (TRAIN + "\n  other: {command: [x]}", True)],
)
async def test_completion_under_an_earlier_definition_of_the_kind_proves_nothing(fleet, changed, is_cleared):
    await fleet.define(TRAIN)
    earlier = await fleet.job(kind="train")
    await fleet.define(changed)
    for _ in range(5):
        fail(fleet, await fleet.job(kind="train"))
    fleet.run(earlier)
    assert (await alerts(fleet) == {}) == is_cleared
    fleet.run(await fleet.job(kind="train"))
    assert await alerts(fleet) == {}


async def test_one_value_that_always_fails_is_named_until_it_is_removed(fleet):
    await fleet.define(BOARDS)
    for _ in range(5):
        await fleet.populate()
        for id in fleet.ids("play"):
            fleet.run(id, ok=fleet.reader.job(id)["params"]["board"] != "hex", error=None)
        fleet.clock.advance(HOUR)
    assert "the last 5 jobs of kind play with board=hex failed" in (await alerts(fleet))["kind_failing:play"]
    await fleet.define(BOARDS.replace(", hex", ""))
    assert "kind_failing:play" not in await alerts(fleet)


async def test_single_failure_is_reported_after_two_days_while_its_work_is_due(fleet):
    await fleet.define(INFERENCE)
    fleet.put("uploads", "poison")
    fail(fleet, await fleet.next("infer"))
    assert await alerts(fleet) == {}
    fleet.clock.advance(2 * DAY)
    assert "the last job of kind infer failed" in (await alerts(fleet))["kind_failing:infer"]
    fleet.drop("uploads", 1)
    assert await alerts(fleet) == {}


@pytest.mark.parametrize(("text", "name"), [(BOARDS, "kind_failing:play"), (LOOP, "loop_failing:main")])
async def test_work_that_never_gets_a_node_is_reported(fleet, text, name):
    await fleet.define(text)
    await fleet.populate()
    assert await alerts(fleet) == {}
    fleet.clock.advance(2 * DAY)
    assert "is still pending (" in (await alerts(fleet))[name]


async def test_job_that_gets_no_node_for_its_retry_is_reported(fleet):
    await fleet.define("kinds:\n  play: {command: [./play], populate: {pending: 1}}")
    fleet.start(id := await fleet.next("play"))
    fleet.clock.advance(3 * DAY)
    fleet.finish(id, ok=False, retryable=True)
    fleet.clock.advance(HOUR)
    await fleet.dispatcher.waiting.wake_due()
    assert await alerts(fleet) == {}
    fleet.clock.advance(2 * DAY)
    assert f"its job {id} is still pending" in (await alerts(fleet))["kind_failing:play"]


async def test_overlapping_runs_that_never_get_a_node_are_reported(fleet):
    await fleet.scheduler.put("report", {"cron": "0 3 * * *", "overlap": True, "job": {"command": ["./report"]}})
    for _ in range(3):
        assert await alerts(fleet) == {}
        await next_run(fleet)
    assert "is still pending" in (await alerts(fleet))["schedule_failing:report"]


@pytest.mark.parametrize("job", [{}, {"array": "1-2"}])
async def test_nightly_failures_are_reported_until_a_run_succeeds(fleet, job):
    await schedule(fleet, **job)
    for _ in range(3):
        assert await alerts(fleet) == {}
        await next_run(fleet)
        for id in fleet.ids("command"):
            fail(fleet, id)
        delete_finished_jobs(fleet)
        await fleet.elect()
    message = (await alerts(fleet))["schedule_failing:report"]
    assert "the last 3 runs of schedule report failed" in message and "KeyError: 'lr'" in message
    await next_run(fleet)
    for id in fleet.ids("command"):
        fleet.run(id)
    assert await alerts(fleet) == {}
    assert not fleet.state._db.execute("SELECT * FROM scheduled_jobs").fetchall()


async def test_retry_of_the_last_run_clears_the_alert_unless_the_schedule_has_changed(fleet):
    await schedule(fleet)
    for is_changed in (False, True):
        for _ in range(3):
            fail(fleet, id := await next_run(fleet))
        if is_changed:
            await schedule(fleet, name="other")
        fleet.apply(c.Retry(fleet.clock.now, id))
        fleet.run(id)
        assert bool(await alerts(fleet)) == is_changed
    await fleet.scheduler.switch("report", False)
    assert await alerts(fleet) == {}
    await fleet.scheduler.drop("report")
    await schedule(fleet)
    assert await alerts(fleet) == {}


async def test_skips_are_reported_unless_the_last_success_caused_as_many(fleet):
    await schedule(fleet, "* * * * *")
    for _ in range(4):
        assert await alerts(fleet) == {}
        id = await next_run(fleet)
    message = (await alerts(fleet))["schedule_failing:report"]
    assert f"has skipped 3 runs, because its job {id} is still pending (" in message
    fleet.run(id)
    fleet.start(id := await next_run(fleet))
    for _ in range(9):
        assert await alerts(fleet) == {}
        await next_run(fleet)
    assert f"its job {id} is still claimed" in (await alerts(fleet))["schedule_failing:report"]


async def test_schedule_without_its_input_is_reported_at_once_by_every_leader(fleet):
    fleet.put("prices", 1)
    await schedule(fleet, inputs=["prices"])
    fleet.drop("prices")
    await next_run(fleet)
    await fleet.elect()
    assert "schedule report cannot be submitted" in (await alerts(fleet))["populator_stalled"]
    assert "'prices'" in (await alerts(fleet))["populator_stalled"]
    fleet.put("prices", 2)
    await next_run(fleet)
    assert await alerts(fleet) == {}


async def test_schedule_that_stays_due_is_reported_once_the_leader_had_time_to_run_it(fleet):
    await schedule(fleet)
    fleet.clock.advance(DAY + HOUR)
    assert "schedule report has been due for" in (await alerts(fleet))["schedule_failing:report"]
    await fleet.elect()
    assert await alerts(fleet) == {}


async def test_alert_of_a_loop_has_the_error_of_its_newest_failed_array(fleet):
    await fleet.define(LOOP.replace("{jobs:", "{on_failure: pause, jobs:").replace("[./play]", "[./play], array: 2"))
    for _ in range(3):
        await fleet.populator.populate(force=True)
        for id in fleet.ids("command"):
            fail(fleet, id)
        await fleet.populate()
    assert f"with: KeyError: 'lr'. Read it: p2pctl logs {id}" in (await alerts(fleet))["loop_failing:main"]


async def test_paused_loop_is_reported_and_repeated_failures_name_the_job_at_fault(fleet):
    await fleet.define(LOOP.replace("{jobs:", "{on_failure: pause, jobs:"))
    for _ in range(3):
        await fleet.populator.populate(force=True)
        fail(fleet, id := fleet.ids("command")[0])
        await fleet.populate()
        assert "loop main is paused" in (await alerts(fleet))["populator_stalled"]
    message = (await alerts(fleet))["loop_failing:main"]
    assert "the last 3 iterations of loop main failed" in message and f"logs {id}" in message
    await fleet.populator.populate(force=True)
    for _ in range(2):
        fleet.run(fleet.ids("command")[0], "state")
    assert "loop_failing:main" not in await alerts(fleet)


async def test_failures_of_a_loop_are_no_problem_once_it_has_reached_its_end(fleet):
    await fleet.define(LOOP)
    fleet.put("loops/main", "state", tags=("iteration-4",))
    await fleet.populate()
    fail(fleet, fleet.ids("command")[0])
    fleet.clock.advance(2 * DAY)
    assert "loop_failing:main" in await alerts(fleet)
    await fleet.define(LOOP.replace("{jobs:", "{until: {iteration: 4}, jobs:"))
    assert "loop_failing:main" not in await alerts(fleet)


async def test_populator_may_be_switched_off_unless_an_applied_definition_needs_it(fleet):
    await fleet.elect(BOARDS)
    assert "not running" in (await alerts(fleet, DaemonState.STOPPED))["populator_stalled"]
    await fleet.elect(BOARDS, enabled=False)
    assert await alerts(fleet, DaemonState.STOPPED) == {}
    await fleet.define(BOARDS)
    assert "--no-populate" in (await alerts(fleet))["populator_stalled"]


async def test_new_leader_keeps_an_alert_until_it_can_judge_it(fleet):
    earlier, book = AlertBook(fleet.bus), AlertBook(fleet.bus)
    earlier.reconcile("work", dict.fromkeys(("populator_stalled", "fits_nowhere", "kind_failing:a"), "…"), 0)
    book.replace_shadow(earlier.shared())
    book.on_leadership_gained(fleet.clock.now)
    await fleet.elect()

    async def active():
        undecided = takeover.undecided(fleet.dispatcher, book, await health(fleet), 3_600)
        book.reconcile("work", {}, fleet.clock.now, undecided=undecided)
        return book.names("work")

    assert await active() == {"populator_stalled", "fits_nowhere"}
    fleet.clock.advance(2 * MINUTE)
    assert await active() == {"populator_stalled"}
    await fleet.populate()
    assert await active() == set()
