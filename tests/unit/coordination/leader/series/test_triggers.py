"""`populate.after`, and the other state that the populator keeps for each combination of `vary`."""

import pytest

from coordination.queue import commands as c
from tests.unit.coordination.leader.series.conftest import INFERENCE, LEARNING, not_published

DAILY = "kinds: {rate: {command: [./rate], populate: {pending: 1, every_seconds: 86400}}}"
BOARDS = """
kinds:
  play:
    command: [./play, "{board}", "{n}"]
    populate: {pending: 4, vary: {board: [a, hex]}, seed_param: n}
"""


def batch(fleet, id):
    return [row[0] for row in fleet.start(id)["inputs"]["batch"]["window"]]


async def test_trigger_submits_one_job_for_each_combination_that_has_enough(fleet):
    await fleet.define(LEARNING)
    fleet.put("games-9", 1, 2)
    assert (
        await fleet.why("training")
        == "size=9: 2 of 3 new versions of games-9; size=13: 0 of 3 new versions of games-13"
    )
    assert sorted(fleet.reader.job(id)["publish"] for id in fleet.ids("selfplay")) == ["games-13", "games-9", "games-9"]
    fleet.put("games-9", *range(3, 20))
    id = await fleet.next("training")
    await fleet.elect()
    assert (await fleet.why("training")).startswith(f"size=9: job {id} is unfinished")
    fleet.put("games-13", 1, 2, 3)
    await fleet.populate()
    assert [fleet.reader.job(id)["publish"] for id in fleet.ids("training")] == ["net-9", "net-13"]


async def test_completion_uses_what_existed_when_the_inputs_were_chosen(fleet):
    await fleet.define(INFERENCE)
    fleet.put("uploads", 1)
    id = await fleet.next("infer")
    fleet.put("uploads", 2)
    assert batch(fleet, id) == [1, 2]
    fleet.put("uploads", 3)
    fleet.finish(id)
    await fleet.elect()
    id = await fleet.next("infer")
    assert batch(fleet, id) == [3]
    fleet.finish(id)
    assert await fleet.why("infer") == "0 of 1 new versions of uploads"


async def test_plain_input_uses_only_the_versions_up_to_its_own(fleet):
    fleet.put("uploads", 1)
    await fleet.define(INFERENCE.replace("@new", ""))
    id = await fleet.next("infer")
    fleet.put("uploads", 2)
    fleet.run(id)
    assert fleet.start(await fleet.next("infer"))["inputs"]["batch"]["version"] == 2


async def test_trigger_with_two_names_needs_both(fleet):
    fleet.put("labels", 1)
    await fleet.define(INFERENCE.replace("{uploads: 1}", "{uploads: 1, labels: 2}"))
    fleet.put("uploads", 1)
    assert await fleet.why("infer") == "1 of 2 new versions of labels"


async def test_job_of_a_user_reads_the_unused_versions_and_uses_none(fleet):
    await fleet.define(INFERENCE)
    fleet.put("uploads", 1)
    fleet.run(await fleet.next("infer"))
    fleet.put("uploads", 2)
    own = await fleet.job(kind="infer")
    assert batch(fleet, own) == [2]
    fleet.finish(own)
    assert batch(fleet, await fleet.next("infer")) == [2]


async def test_failed_job_is_submitted_again_after_a_growing_delay_across_leaders(fleet):
    await fleet.define(INFERENCE)
    fleet.put("uploads", 1)
    id = await fleet.next("infer")
    for delay in (10, 20, 40, 80, 160):
        fleet.run(id, ok=False)
        await fleet.elect()
        fleet.clock.advance(delay * 1_000 - 2_000)
        assert (await fleet.why("infer")).endswith(f"most recently {id}, next in 1 s")
        id = await fleet.next("infer")
    assert "kind infer: 5 jobs in a row failed" in (await fleet.problems())[0]
    fleet.run(id, ok=False)
    await fleet.define(INFERENCE.replace("./infer", "./fixed"))
    id = await fleet.next("infer")
    assert batch(fleet, id) == [1]
    fleet.finish(id)
    assert await fleet.problems() == []


async def test_retried_job_neither_publishes_nor_uses_what_a_later_job_has_used(fleet):
    await fleet.define(INFERENCE + "    publish: labels\n    keep: 9")
    fleet.put("uploads", 1)
    fleet.run(old := await fleet.next("infer"), ok=False)
    fleet.put("uploads", 2)
    fleet.clock.advance(10_000)
    fleet.run(await fleet.next("infer"), "of 1 and 2")
    fleet.apply(c.Retry(fleet.clock.now, old))
    assert not_published(fleet.run(old, "of 1")) == "stale"
    assert await fleet.why("infer") == "0 of 1 new versions of uploads"


async def test_job_is_cancelled_if_its_versions_are_dropped_before_it_starts(fleet):
    await fleet.define(INFERENCE)
    fleet.put("uploads", 1)
    id = await fleet.next("infer")
    fleet.drop("uploads", 1)
    assert fleet.start(id) is None and fleet.reader.job(id)["state"] == "cancelled"
    assert await fleet.why("infer") == "0 of 1 new versions of uploads"


async def test_kind_continues_where_it_was_when_it_gets_a_vary(fleet):
    await fleet.define(INFERENCE.replace("uploads", "uploads-9"))
    fleet.put("uploads-9", 1)
    fleet.start(old := await fleet.next("infer"))
    fleet.put("uploads-9", 2)
    await fleet.define(
        INFERENCE.replace("uploads", "uploads-{n}")
        .replace("batch: uploads-{n}@new", "batch: 'uploads-{n}@new'")
        .replace("{uploads-{n}: 1}", "{'uploads-{n}': 1}, vary: {n: [9]}")
    )
    assert await fleet.why("infer") == f"n=9: job {old} is unfinished"
    fleet.finish(old)
    assert batch(fleet, await fleet.next("infer")) == [2]


async def test_new_version_wakes_the_populator_and_an_unrelated_job_does_not(fleet):
    await fleet.define(INFERENCE)
    woken = []
    fleet.populator.when_ready(lambda: woken.append(True))
    for body, expected in (({}, []), ({"publish": "uploads"}, [True])):
        fleet.run(id := await fleet.job(**body), "content")
        for hook in fleet.dispatcher.hooks.jobs_completed:
            hook([id])
        assert woken == expected


@pytest.mark.parametrize(
    "text", [DAILY, INFERENCE.replace("infer", "rate").replace("1}}", "1}, every_seconds: 86400}")]
)
async def test_interval_survives_a_change_of_leader(fleet, text):
    await fleet.define(text)
    fleet.put("uploads", 1)
    fleet.run(await fleet.next("rate"))
    fleet.put("uploads", 2)
    await fleet.elect()
    assert "next in 86399 s" in await fleet.why("rate")
    fleet.clock.advance(86_400_000)
    assert await fleet.next("rate")


async def test_combination_that_always_fails_is_reported_and_paused_alone(fleet):
    await fleet.define(BOARDS)
    seeds = []

    async def boards():
        """Those of the jobs that the populator adds. The others never finish."""
        await fleet.populate()
        jobs = [fleet.start(id) for id in fleet.ids("play")]
        seeds.extend(job["params"]["n"] for job in jobs)
        for job in jobs:
            fleet.finish(job["id"], ok=job["params"]["board"] != "hex")
        return [job["params"]["board"] for job in jobs]

    for _ in range(5):
        assert await boards() == ["a", "hex"] * 2
    assert await boards() == ["a"] * 4
    assert "kind play: board=hex: 10 jobs in a row failed" in (await fleet.health())["details"]["problems"][0]
    fleet.clock.advance(3_600_000)
    assert (await boards()).count("hex") == 1
    assert seeds == list(range(1, 29))


async def test_completed_job_that_runs_again_is_judged_anew(fleet):
    text = INFERENCE.replace("@new}", "@new, from: net@latest}")
    await fleet.define(f"{text}    publish: net\n    keep: 9")
    fleet.put("uploads", 1)
    fleet.start(id := await fleet.next("infer"))
    fleet.put("net", "by hand")
    assert not_published(fleet.finish(id, "net")) == "stale"
    fleet.drop("net", may_empty=True)
    fleet.apply(c.Retry(fleet.clock.now, id, rerun=True))
    assert fleet.run(id, "net")["published"] == 2
    assert await fleet.why("infer") == "0 of 1 new versions of uploads"
    fleet.apply(c.Retry(fleet.clock.now, id, rerun=True))
    assert not_published(fleet.run(id, "other")) == "stale"


async def test_each_combination_keeps_its_own_position_when_vary_gets_another_param(fleet):
    text = INFERENCE.replace("[./infer]", "[./infer, '{size}']\n    params: {lr: 1}").replace(
        "1}}", "1}, vary: {size: [9, 13]}}"
    )
    await fleet.define(text)
    fleet.put("uploads", 1)
    await fleet.populate()
    for id, ok in zip(fleet.ids("infer"), (True, False), strict=True):
        fleet.run(id, ok=ok)
    await fleet.define(text.replace("vary: {", "vary: {lr: [1], "))
    job = fleet.start(await fleet.next("infer"))
    assert (job["params"]["size"], job["inputs"]["batch"]["versions"]) == (13, "1")


@pytest.mark.parametrize("rule", ["pending: 1", "after: {games: 1}"])
async def test_combination_that_cannot_be_submitted_stops_no_other(fleet, rule):
    for name in ("games", "best-9", "best-13"):
        fleet.put(name, 1)
    await fleet.define(
        f"kinds:\n  play: {{command: [x], inputs: ['best-{{n}}'], populate: {{{rule}, vary: {{n: [13, 9]}}}}}}"
    )
    fleet.drop("best-13")
    assert list(fleet.reader.job(await fleet.next("play"))["inputs"]) == ["best-9"]
    (problem,) = (await fleet.health())["details"]["problems"]
    assert "n=13: waits, because it cannot be submitted: there are no files 'best-13'" in problem


async def test_series_that_is_always_overtaken_is_reported(fleet):
    text = INFERENCE.replace("@new}", "@new, from: net@latest}")
    await fleet.define(f"{text}    publish: net\n    keep: 9")
    fleet.put("uploads", 1)
    for number in range(5):
        fleet.start(id := await fleet.next("infer"))
        fleet.put("net", number)
        fleet.finish(id, "too late")
    assert "kind infer: 5 jobs in a row had a stale start" in (await fleet.problems())[0]
    fleet.run(await fleet.next("infer"), "in time")
    fleet.put("uploads", 2)
    assert await fleet.problems() == []


async def test_failures_are_no_problem_once_their_versions_are_dropped(fleet):
    await fleet.define(INFERENCE)
    fleet.put("uploads", "poison")
    for _ in range(5):
        fleet.clock.advance(3_600_000)
        fleet.run(await fleet.next("infer"), ok=False)
    fleet.drop("uploads", 1)
    assert await fleet.problems() == []
