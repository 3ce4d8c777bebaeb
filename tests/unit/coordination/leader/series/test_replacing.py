"""Which jobs a change of the definition replaces, and that replacing them costs nothing."""

import asyncio
from types import SimpleNamespace

import pytest

from coordination.jobs.kinds import Kinds
from coordination.queue import commands as c

PLAYERS = """
kinds:
  play: {command: [%s], params: {n: 0, seed: 0}, keep: 12, populate: {%s}}
  other: {command: [same], populate: {pending: 1}}
"""
TRIGGERED = """
kinds:
  infer:
    command: [%s]
    inputs: {batch: uploads@new}
    populate: {after: {uploads: 1}, every_seconds: 3600, total: 2}
"""


async def deploy(fleet, text, *settings):
    """Version 1 is good and version 2 is bad. Returns the jobs that the populator submits under version 2."""
    for command in ("good", "bad"):
        await fleet.define(text % (command, *settings))
    await fleet.populate()
    return fleet.ids("play") or fleet.ids("infer")


def pending(fleet, kind="play"):
    return [fleet.reader.job(id) for id in fleet.ids(kind)]


async def test_return_replaces_only_the_jobs_that_lose_nothing(fleet):
    ids = await deploy(fleet, PLAYERS, "pending: 8")
    fresh, failed_once, claimed, saved, lost, preempted, awaited, by_hand = ids
    fleet.run(failed_once, ok=False, retryable=True)
    fleet.start(claimed)
    fleet.run(saved, ok=False, retryable=True, checkpoint=b"{}")
    fleet.start(lost)
    fleet.apply(c.Begin(fleet.clock.now, "w", (c.Began(lost, 1, fleet.clock.now),)))
    fleet.apply(c.Expire(fleet.clock.now, (c.Lapse(lost, 1, "lease_lapsed", may_return=True),)))
    fleet.run(preempted, ok=False, cause="preempted")
    fleet.apply(c.Cancel(fleet.clock.now, (by_hand,), "by a user"))
    fleet.apply(c.Retry(fleet.clock.now, by_hand))
    others = [await fleet.job(kind="play"), await fleet.job(depends_on=[f"{awaited}:ended"]), *fleet.ids("other")]

    assert (await fleet.revert(1, dry_run=True))["replaced"] == 2
    plan = await fleet.revert(1)
    states = fleet.reader.states([*ids, *others])
    assert {id for id, state in states.items() if state == "cancelled"} == {fresh, failed_once}
    assert plan["replaced"] == 2
    (warning,) = plan["warnings"]
    assert claimed in warning and "and 1 more" in warning


async def test_job_that_is_claimed_before_the_entry_is_applied_stays(fleet):
    (id,) = await deploy(fleet, PLAYERS, "pending: 1")
    fleet.start(id)
    assert fleet.apply(c.Withdraw(fleet.clock.now, (id, "deleted"), "replaced", "key")) == 0
    assert fleet.finish(id)["state"] == "completed"


@pytest.mark.parametrize("replace", [False, True])
async def test_ordinary_apply_and_reset_replace_only_on_request(fleet, replace):
    await deploy(fleet, PLAYERS, "pending: 2")
    plan = await fleet.applier.apply(Kinds.parse(PLAYERS % ("fixed", "pending: 2")), dry_run=False, replace=replace)
    await fleet.populate()
    assert plan["replaced"] == 2 * replace
    assert [job["command"] for job in pending(fleet)] == [["fixed" if replace else "bad"]] * 2
    assert (await fleet.applier.return_to_files(dry_run=False, replace=replace))["replaced"] == 3 * replace


async def test_replaced_jobs_use_up_no_total_no_combination_and_no_interval_and_seeds_stay_unique(fleet):
    first, *_ = await deploy(
        fleet, PLAYERS, "pending: 3, total: 4, every_seconds: 3600, seed_param: seed, vary: {n: [1, 2, 3, 4]}"
    )
    fleet.run(first)
    await fleet.revert(1)
    await fleet.populate()
    assert [job["params"] for job in pending(fleet)] == [{"n": n, "seed": n + 2} for n in (2, 3, 4)]
    fleet.finish_all()
    fleet.clock.advance(3_600_000)
    assert await fleet.why("play") == "0 of 3 in the queue, 4 of 4 ever"


async def test_trigger_of_a_replaced_job_is_used_exactly_once(fleet):
    fleet.put("uploads", "a")
    (bad,) = await deploy(fleet, TRIGGERED)
    fleet.run(bad, ok=False, retryable=True)
    fleet.put("uploads", "b")
    assert (await fleet.revert(1))["replaced"] == 1
    job = fleet.run(await fleet.next("infer"))
    assert (job["command"], job["inputs"]["batch"]["versions"], job["definition_version"]) == (["good"], "1-2", 3)
    assert await fleet.why("infer") == "0 of 1 new versions of uploads"


async def test_replaced_jobs_are_no_failures_and_do_not_push_out_the_failed_ones(fleet):
    failed = (await deploy(fleet, PLAYERS, "pending: 600"))[:10]
    for id in failed:
        fleet.run(id, ok=False)
    assert (await fleet.revert(1))["replaced"] == 590
    await fleet.populator.populate()
    assert len(fleet.ids("play")) == 600
    assert fleet.ids("play", "failed") == failed
    assert {streak.undone for streak in fleet.reader.streaks.all()} == {10}


async def test_submission_that_is_under_way_is_replaced_too(fleet):
    for command in ("good", "bad"):
        await fleet.define(PLAYERS % (command, "pending: 2"))
    propose, is_proposed, may_commit = fleet.dispatcher.propose, asyncio.Event(), asyncio.Event()

    async def delayed(command):
        if isinstance(command, c.Submit) and command.jobs[0].kind == "play":
            is_proposed.set()
            await may_commit.wait()
        return await propose(command)

    def acquire(*, blocking):
        """The submission commits only once the return waits for it."""
        if is_proposed.is_set():
            may_commit.set()
        return lock.acquire(blocking=blocking)

    lock = fleet.populator._filling
    fleet.populator._filling = SimpleNamespace(acquire=acquire, release=lock.release)
    fleet.dispatcher.propose = delayed
    turn = asyncio.create_task(fleet.populate())
    await is_proposed.wait()
    assert (await fleet.revert(1))["replaced"] == 2
    await turn


async def test_loops_and_schedules_keep_their_jobs_and_the_response_says_what_to_do(fleet):
    text = (
        "kinds: {play: {command: [%s]}}\nloops: {main: {jobs: [kind: play, kind: play]}}\n"
        "schedules: {tick: {cron: '* * * * *', job: {kind: play}}}"
    )
    await deploy(fleet, text)
    fleet.clock.advance(60_000)
    await fleet.populate()
    _, last, run = fleet.ids("play")
    plan = await fleet.revert(1)
    about_loop, about_schedule = plan["warnings"]
    assert (plan["replaced"], about_loop.split()[-1], about_schedule.split()[-1]) == (0, last, run)

    fleet.apply(c.Cancel(fleet.clock.now, (last,), "as advised"))
    await fleet.populate()
    assert [job["command"] for job in pending(fleet)] == [["bad"], ["good"], ["good"]]
