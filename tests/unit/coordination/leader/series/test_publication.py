"""Whether a job publishes: `publish_if`, stale starts and roll-backs. And what a version was made from."""

import json

import pytest

from coordination import job_warnings
from coordination.errors import InvalidInput
from coordination.queue import commands as c
from coordination.reads.specs import body_of
from tests.unit.coordination.leader.series.conftest import LEARNING, failure, not_published, root_of

LAST_LOSS = json.dumps({"loss": [0.2, 0.1, 0.9, 5]}).encode()


@pytest.mark.parametrize(
    ("condition", "end", "publishes"),
    [
        ({"win_rate": 0.55}, {"result": {"win_rate": 0.55}}, True),
        ({"win_rate": 0.55}, {"result": {"win_rate": 0.54}}, False),
        ({"loss": {"max": "3e-1"}}, {"metrics": LAST_LOSS}, True),
        ({"loss": {"max": 0.15}}, {"metrics": LAST_LOSS}, False),
        ({"loss": {"max": 0.3}}, {"metrics": LAST_LOSS, "result": {"loss": 0.4}}, False),
        ({"loss": {"max": 0.3}, "val.acc": 0.9}, {"result": {"loss": 0.2, "val": {"acc": 0.8}}}, False),
        ({"loss": {"max": 0.3}, "val.acc": 0.9}, {"result": {"loss": 0.2, "val": {"acc": "0.95"}}}, True),
        ({"result": {"min": 1, "max": 3}}, {"result": 2}, True),
    ],
)
async def test_job_publishes_only_if_all_thresholds_hold(fleet, condition, end, publishes):
    record = fleet.run(await fleet.job(publish="best", publish_if=condition), "net", **end)
    assert fleet.versions("best") == [1] * publishes
    assert publishes or not_published(record) == "publish_if"


async def test_job_that_misses_a_threshold_says_which_and_needs_no_outputs(fleet):
    record = fleet.run(await fleet.job(publish="best", publish_if={"win_rate": 0.55}), result={"win_rate": 0.4})
    assert record["warnings"] == ["best was not published, because win_rate is 0.4, below 0.55"]


@pytest.mark.parametrize(
    "result", [None, {"winrate": 1}, {"win_rate": None}, {"win_rate": True}, {"win_rate": "nan"}, []]
)
async def test_result_without_the_number_fails_the_job(fleet, result):
    record = fleet.run(await fleet.job(publish="best", publish_if={"win_rate": 0.5}), "net", result=result)
    assert (record["state"], fleet.versions("best")) == ("failed", [])
    assert "publish_if names win_rate" in record["error"]


async def test_has_outputs_tells_a_lost_gate_from_lost_outputs(fleet):
    ids = [await fleet.job(publish="best", publish_if="has_outputs") for _ in range(3)]
    assert not_published(fleet.run(ids[0])) == "publish_if"
    dropped = job_warnings.OUTPUTS_DROPPED("the disk is full")
    assert fleet.run(ids[1], error=dropped["message"], details={"warnings": [dropped]})["state"] == "failed"
    assert fleet.run(ids[2], "net")["published"] == 1


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"publish_if": {"a": 1}}, "there is no publish"),
        ({"publish": "n", "publish_if": "has_output"}, "must be has_outputs"),
        ({"publish": "n", "publish_if": {}}, "must be has_outputs"),
        ({"publish": "n", "publish_if": {"a": "55%"}}, "a must be a number"),
        ({"publish": "n", "publish_if": {"a": {"maximum": 1}}}, "a must be a number"),
        ({"publish": "n", "publish_if": {"a": {"min": 2, "max": 1}}}, "min is above its max"),
        ({"publish": "n", "publish_if": {"a": 1}, "cache": True}, "not judged again"),
    ],
)
async def test_invalid_condition_is_rejected(fleet, body, message):
    with pytest.raises(InvalidInput, match=message):
        await fleet.job(**body)


@pytest.mark.parametrize("seeded", [False, True])
async def test_only_the_first_of_two_trainings_from_one_version_publishes(fleet, seeded):
    first = fleet.put("net", "seed") + 1 if seeded else 1
    ids = [await fleet.job(inputs={"from": "net@latest"}, publish="net") for _ in range(2)]
    assert all(map(fleet.start, ids))
    assert fleet.finish(ids[0], "a")["published"] == first
    second = fleet.finish(ids[1], "b")
    assert f"but the newest is now net@{first}" in failure(second) and second["outputs"][0]["root"] == root_of("b")
    again = await fleet.submit(**body_of(fleet.reader.stored.find(ids[1]), fleet.dispatcher.kinds), rerun_of=ids[1])
    assert "the newest is now" in failure(fleet.run(again["id"], "c"))
    assert fleet.reader.files.find("net", 0).root == root_of("a")


@pytest.mark.parametrize(
    ("text", "publishes"), [("net", False), ("net@latest", False), ("net@promoted", False), ("net@2", True)]
)
async def test_slow_job_replaces_a_newer_version_only_if_it_named_its_own_by_number(fleet, text, publishes):
    fleet.put("net", "first", "seed", tags=("promoted",))
    fleet.start(slow := await fleet.job(inputs={"from": text}, publish="net"))
    fleet.run(await fleet.job(inputs={"from": text}, publish="net"), "fast")
    assert fleet.finish(slow, "slow")["state"] == ("completed" if publishes else "failed")
    assert fleet.reader.files.find("net", 0).root == root_of("slow" if publishes else "fast")


async def test_job_may_start_from_a_tag_that_was_already_behind_the_newest_version(fleet):
    fleet.put("net", "good", tags=("promoted",))
    fleet.put("net", "rejected candidate")
    assert fleet.run(await fleet.job(inputs={"from": "net@promoted"}, publish="net"), "next")["published"] == 3


async def test_equal_outputs_of_different_jobs_are_different_versions(fleet):
    assert [fleet.run(await fleet.job(publish="scores"), "win")["published"] for _ in range(3)] == [1, 2, 3]


async def test_job_that_returns_the_version_that_it_read_adds_none_and_leaves_its_tags(fleet):
    fleet.put("best", "model", tags=("promoted",))
    assert fleet.run(await fleet.job(inputs=["best@latest"], publish="best"), "model")["published"] == 1
    assert [(found.version, found.tags) for found in fleet.reader.files.versions("best")] == [(1, "promoted")]


@pytest.mark.parametrize(("form", "jobs"), [("latest", 0), ("last5", 1), ("new", 1)])
async def test_equal_version_wakes_only_the_readers_of_windows(fleet, form, jobs):
    fleet.run(await fleet.job(publish="net"), "same")
    await fleet.define(
        f"kinds: {{test: {{command: [x], inputs: {{in: net@{form}}}, populate: {{after: {{net: 1}}}}}}}}"
    )
    fleet.run(await fleet.next("test"))
    fleet.run(await fleet.job(publish="net"), "same")
    assert await fleet.populate() == jobs


@pytest.mark.parametrize("form", ["latest", "last3"])
async def test_games_of_a_model_are_not_published_once_it_is_dropped(fleet, form):
    fleet.put("best", "good", "bad")
    fleet.start(id := await fleet.job(inputs=[f"best@{form}"], publish="games"))
    fleet.drop("best", 2)
    assert "it descends from best@2, which was withdrawn or dropped" in failure(fleet.finish(id, "games"))


@pytest.mark.parametrize("version", [0, 1])
async def test_job_still_publishes_if_its_input_was_dropped_to_free_space(fleet, version):
    fleet.put("data", "old")
    fleet.start(id := await fleet.job(inputs=["data"], publish="net"))
    fleet.put("data", "new")
    fleet.drop("data", version)
    assert fleet.finish(id, "net")["published"] == 1


@pytest.mark.parametrize("dropped", ["best-9", "net-9"])
@pytest.mark.parametrize("win_rate", [0.1, 0.9])
async def test_gauntlet_undoes_no_roll_back_and_runs_again(fleet, dropped, win_rate):
    await fleet.define(LEARNING)
    fleet.put("best-9", "good", "bad")
    fleet.put("net-9", "older", "candidate")
    fleet.start(id := await fleet.next("gauntlet"))
    fleet.drop(dropped, 2)
    assert not_published(fleet.finish(id, "candidate", result={"win_rate": win_rate})) == "stale"
    inputs = fleet.start(await fleet.next("gauntlet"))["inputs"]
    assert {given["name"]: given["version"] for given in inputs.values()} == {"best-9": 2, "net-9": 2} | {dropped: 1}


async def test_triggered_job_never_publishes_what_was_dropped_and_that_uses_its_trigger(fleet):
    await fleet.define(LEARNING)
    fleet.put("best-9", "good", "bad")
    fleet.drop("best-9", 2)
    fleet.put("net-9", "bad")
    assert not_published(fleet.run(await fleet.next("gauntlet"), "bad", result={"win_rate": 1})) == "dropped"
    assert "size=9: 0 of 1 new versions of net-9" in await fleet.why("gauntlet")
    assert fleet.run(await fleet.job(publish="best-9"), "bad")["published"] == 3  # a user may


async def test_number_is_never_used_twice_and_an_unchanged_upload_changes_nothing(fleet):
    fleet.put("net", "first", "bad")
    fleet.drop("net", 2)
    assert fleet.put("net", "later") == 3
    fleet.drop("net")
    assert fleet.run(await fleet.job(publish="net"), "again")["published"] == 4
    before = fleet.reader.files.find("net", 4)
    fleet.clock.advance(60_000)
    assert fleet.put("net", "again") == 4
    assert fleet.reader.files.find("net", 4) == before


async def test_put_keeps_the_number_of_versions_despite_gaps(fleet):
    fleet.put("net", 1, 2, 3)
    fleet.drop("net", 3)
    fleet.apply(c.PutFiles(fleet.clock.now, "net", root_of(4), 1, 1, "data", (), 0, 2, numbers_once=True))
    assert fleet.versions("net") == [2, 4]


async def test_lineage_outlasts_the_job_and_goes_with_the_version(fleet):
    fleet.put("games", 1, 2, 3)
    id = await fleet.job(inputs={"games": "games@last2", "from": "net@latest", "rules": "games@1"}, publish="net")
    fleet.run(id, "net")
    assert fleet.apply(c.Prune(fleet.clock.now, ("completed",), fleet.clock.now + 1, -1, 10)) == 1
    versions = fleet.reader.files.versions("net")
    made_from = [("games", "games", "2-3"), ("from", "net", ""), ("rules", "games", "1")]
    (made_by,) = fleet.reader.files.lineage_of(versions).values()
    assert (made_by["job"], [tuple(read.values()) for read in made_by["made_from"]]) == (id, made_from)
    fleet.drop("net")
    assert not fleet.reader.files.lineage_of(versions)


async def test_rerun_warns_if_it_replaces_what_was_made_from_newer_inputs(fleet):
    ids = []
    for content in "ab":
        fleet.put("src", content)
        ids.append(await fleet.job(inputs=["src@latest"], publish="out"))
        fleet.run(ids[-1], content)
    again = await fleet.submit(**body_of(fleet.reader.stored.find(ids[0]), fleet.dispatcher.kinds), rerun_of=ids[0])
    assert "out@2 was made from a newer version of src" in fleet.run(again["id"], "a")["warnings"][0]


async def test_versions_that_were_made_from_one_are_found(fleet):
    for number, form in enumerate(["latest", "last2", "last3", "latest"]):
        fleet.put("net", number)
        fleet.run(await fleet.job(inputs=[f"net@{form}"], publish="best"), number)
    assert fleet.reader.files.descendants("net", 2) == ["best@2-3"]
    assert fleet.reader.files.descendants("ne", 2) == []
