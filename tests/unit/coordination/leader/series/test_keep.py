"""What a kind's `keep` deletes, and what it never does."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination.leader.files.holders import FilesReport
from coordination.queue import commands as c
from coordination.queue.tables import file_times
from coordination.queue.tables.kept_jobs import PIN
from p2p.loops.queue_populator import QueuePopulatorLoop
from tests.support.patience import HUNG
from tests.unit.coordination.leader.series.conftest import INFERENCE, root_of

PLAY = "  play: {command: [./play], publish: uploads, keep: 2, populate: {pending: 1}}\n"
UNPOPULATED = PLAY.replace(", populate: {pending: 1}", "")


async def play(fleet, *contents, **end):
    ids = []
    for content in contents:
        ids.append(await fleet.next("play"))
        fleet.run(ids[-1], content, **end)
    await fleet.populate()
    return ids


async def test_older_versions_and_jobs_go_and_those_of_users_stay(fleet):
    await fleet.define(f"kinds:\n{PLAY}")
    fleet.put("uploads", "by hand")
    fleet.run(own := await fleet.job(kind="play"), "own")
    ids = await play(fleet, *"abcd")
    assert fleet.versions("uploads") == [1, 2, 5, 6]
    assert fleet.ids("play", "completed") == [own, *ids[2:]]
    assert fleet.reader.files.needed(map(root_of, "abcd")) == set(map(root_of, "cd"))
    assert ("completed", "play", "populator", 2) in fleet.reader.counts()


async def test_leader_learns_which_folders_and_trees_the_nodes_can_delete(fleet):
    fleet.dispatcher.hooks.trimmed.append((trimmed := []).append)
    await fleet.define(f"kinds:\n{PLAY}")
    ids = await play(fleet, *"abc")
    assert trimmed == [(2, {ids[0]: 1}, [root_of("a")])]


async def test_times_of_a_version_are_freed_with_it(fleet):
    await fleet.define(f"kinds:\n{PLAY}")
    (maker,) = await play(fleet, "a")
    file_times.put_for_version(fleet.state._db.execute, "uploads", 1, f"tree:{root_of('times')}")
    fleet.start(reader := await fleet.job(inputs={"batch": "uploads@last1"}))
    await play(fleet, *"bc")
    fleet.dispatcher.hooks.trimmed.append((trimmed := []).append)
    fleet.finish(reader)
    await fleet.populate()
    assert trimmed == [(2, {maker: 1}, sorted(map(root_of, ["a", "times"])))]


async def test_failed_jobs_push_out_only_each_other(fleet):
    await fleet.define(f"kinds:\n{PLAY}")
    completed, failed = await play(fleet, *"ab"), await play(fleet, *"cdef", ok=False)
    assert (fleet.ids("play", "completed"), fleet.ids("play", "failed")) == (completed, failed[2:])


async def test_each_combination_has_its_own_keep(fleet):
    await fleet.define(
        "kinds:\n" + PLAY.replace("[./play]", "[./play, '{n}']").replace("1}}", "1, vary: {n: [1, 1, 1, 2]}}}")
    )
    await play(fleet, *range(11))
    assert fleet.versions("uploads") == [4, 8, 10, 11]


@pytest.mark.parametrize("text", ["uploads", "uploads@latest", "uploads@last1"])
async def test_version_stays_while_an_unfinished_job_reads_it(fleet, text):
    await fleet.define(f"kinds:\n{PLAY}")
    await play(fleet, "a")
    fleet.start(reader := await fleet.job(inputs={"in": text}))
    await play(fleet, *"bcd")
    assert (fleet.versions("uploads"), await fleet.problems()) == ([1, 3, 4], [])
    fleet.finish(reader)
    await fleet.populate()
    assert fleet.versions("uploads") == [3, 4]


async def test_tagged_version_and_pinned_job_stay(fleet):
    await fleet.define(f"kinds:\n{PLAY}")
    (tagged,) = await play(fleet, "a")
    fleet.put("uploads", "a", tags=("milestone",))
    (pinned,) = await play(fleet, "b")
    fleet.apply(c.MarkJobs(fleet.clock.now, (pinned,), PIN))
    ids = await play(fleet, *"cde")
    assert (fleet.versions("uploads"), fleet.ids("play", "completed")) == ([1, 2, 4, 5], [tagged, pinned, *ids[1:]])


async def test_queue_checks_again_what_the_leader_wants_to_delete(fleet):
    await fleet.define(f"kinds:\n{PLAY}")
    await play(fleet, *"ab")
    fleet.run(await fleet.next("play"), "c")
    assert fleet.reader.series.surplus(fleet.reader.series.rules(), ["play"], 2).versions == [("uploads", 1)]
    fleet.start(await fleet.job(inputs={"in": "uploads@last3"}))
    fleet.apply(c.TrimSeries(fleet.clock.now, "play", "play"))
    assert fleet.versions("uploads") == [1, 2, 3]


async def test_producer_waits_for_a_reader_of_new_versions_and_says_why(fleet):
    await fleet.define(INFERENCE + PLAY)
    await play(fleet, *"abc")
    assert (fleet.versions("uploads"), fleet.ids("play")) == ([1, 2, 3], [])
    why = "kind play: waits, because uploads has more versions than `keep` (2) that infer has not used yet"
    assert await fleet.problems() == [why]
    fleet.run(await fleet.next("infer"))
    assert await fleet.next("play") and fleet.versions("uploads") == [2, 3]
    assert await fleet.problems() == []


async def test_schedule_is_covered_and_waits_for_a_reader_too(fleet):
    await fleet.define(f"{INFERENCE}{UNPOPULATED}schedules: {{often: {{cron: '* * * * *', job: {{kind: play}}}}}}")
    for content in "abc":
        fleet.clock.advance(60_000)
        fleet.run(await fleet.next("play"), content)
    await fleet.populate()
    fleet.clock.advance(60_000)
    assert "kind play: waits" in (await fleet.problems())[0] and not fleet.ids("play")
    fleet.run(await fleet.next("infer"))
    await fleet.populate()
    assert await fleet.next("play") and fleet.versions("uploads") == [2, 3]


async def test_newest_iteration_of_a_loop_stays_whole(fleet):
    kind = "  play: {command: [./play], keep: 1}\n"
    await fleet.define(f"kinds:\n{kind}loops: {{main: {{jobs: [{{kind: play, array: 3}}, {{kind: play}}]}}}}")
    await fleet.populate()
    last, *members = fleet.ids("play")[-1], *fleet.ids("play")[:-1]
    for id in members:
        fleet.run(id, id)
    await fleet.populate()
    assert fleet.ids("play", "completed") == members
    fleet.run(last, ok=False)
    await fleet.populator.populate(force=True)
    await fleet.populate()
    assert fleet.ids("play", "completed") == members[2:]


async def test_keep_applies_while_the_populator_is_switched_off(fleet):
    await fleet.define(f"kinds:\n{PLAY}")
    await play(fleet, *"ab")
    fleet.run(await fleet.next("play"), "c")
    await fleet.elect(enabled=False)
    await QueuePopulatorLoop(fleet.populator, 10).turn()
    assert (fleet.versions("uploads"), fleet.ids("play")) == ([2, 3], [])


async def test_newest_jobs_stay_after_the_clock_is_set_back(fleet):
    await fleet.define(f"kinds:\n{PLAY}")
    await play(fleet, *"ab")
    fleet.clock.now -= 7_200_000
    ids = await play(fleet, *"cd")
    assert fleet.ids("play", "completed") == ids


async def test_state_of_a_loop_stays_until_a_reader_of_new_versions_has_used_it(fleet):
    await fleet.define(INFERENCE.replace("uploads", "loops/main") + "loops: {main: {jobs: [{command: [./train]}]}}")
    fleet.dispatcher.files.report(FilesReport("w", "life", 1, tuple(map(root_of, [*range(7), "last"])), whole=True))
    for iteration in range(7):
        fleet.run(await fleet.next("command"), iteration)
    fleet.run(await fleet.next("infer"))
    assert fleet.versions("loops/main") == [1, 2, 3, 4, 5, 6, 7]
    fleet.run(await fleet.next("command"), "last")
    await fleet.populate()
    assert fleet.versions("loops/main") == [4, 5, 6, 7, 8]


async def test_put_with_keep_spares_the_window_of_a_running_job(fleet):
    fleet.put("data", 1, 2)
    fleet.start(await fleet.job(inputs={"in": "data@last1"}))
    fleet.apply(c.PutFiles(fleet.clock.now, "data", root_of(3), 1, 1, "data", (), 0, 1, numbers_once=True))
    assert fleet.versions("data") == [2, 3]


async def test_only_the_schedule_that_publishes_the_held_name_waits(fleet):
    jobs = {name: {"cron": "* * * * *", "job": {"kind": "play", "publish": name}} for name in ("uploads", "unread")}
    await fleet.define(f"{INFERENCE}{UNPOPULATED}schedules: {jobs}")
    for minute in range(6):
        fleet.clock.advance(60_000)
        await fleet.populate()
        for id in fleet.ids("play"):
            fleet.run(id, minute)
        await fleet.populate()
    assert (fleet.versions("uploads"), fleet.versions("unread")) == ([1, 2, 3], [5, 6])


async def test_schedule_of_a_user_is_not_covered_if_it_has_its_own_program(fleet):
    await fleet.define(f"kinds:\n{UNPOPULATED}")
    await fleet.scheduler.put("own", {"cron": "* * * * *", "job": {"kind": "play", "cwd": "/own", "publish": "own"}})
    for minute in range(3):
        fleet.clock.advance(60_000)
        fleet.run(await fleet.next("play"), minute)
    await fleet.populate()
    assert fleet.versions("own") == [1, 2, 3]


async def test_call_that_blocks_the_event_loop_does_not_wait_for_a_task_of_that_loop(fleet):
    await fleet.elect("kinds: {play: {command: [./play], populate: {pending: 2}}}")
    dispatcher = fleet.dispatcher
    async with dispatcher.trimmer._settling, dispatcher.watched_work._declaring:
        with ThreadPoolExecutor() as elsewhere:
            assert elsewhere.submit(asyncio.run, asyncio.wait_for(fleet.populator.populate(), HUNG)).result() == 2
