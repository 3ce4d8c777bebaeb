"""Whether a job publishes: `publish_if`, stale starts and roll-backs. And what a version was made from."""

import json

import pytest

from coordination import job_warnings
from coordination.errors import InvalidInput
from coordination.queue import commands as c
from coordination.reads.specs import body_of
from tests.unit.coordination.leader.series.conftest import LEARNING, not_published, root_of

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
    assert not_published(fleet.finish(ids[1], "b")) == "stale"
    again = await fleet.submit(**body_of(fleet.reader.stored.find(ids[1]), fleet.dispatcher.kinds), rerun_of=ids[1])
    assert not_published(fleet.run(again["id"], "c")) == "stale"
    assert fleet.reader.files.find("net", 0).root == root_of("a")


@pytest.mark.parametrize(("content", "version"), [("b", 3), ("a", 2)])
async def test_job_with_a_plain_name_publishes_as_before_but_warns(fleet, content, version):
    fleet.put("net", "seed")
    ids = [await fleet.job(inputs=["net"], publish="net") for _ in range(2)]
    assert fleet.run(ids[0], "a")["warnings"] == []
    record = fleet.run(ids[1], content)
    assert record["published"] == version and "started from net@1, and the newest was net@2" in record["warnings"][0]


@pytest.mark.parametrize("form", ["latest", "last3"])
async def test_games_of_a_dropped_model_are_published_with_a_warning(fleet, form):
    fleet.put("best", "bad")
    fleet.start(id := await fleet.job(inputs=[f"best@{form}"], publish="games"))
    fleet.drop("best", 1)
    assert fleet.finish(id, "games")["warnings"] == [
        "games@1 was published, although it has read best@1, which was dropped by hand"
    ]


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


async def test_number_is_never_used_twice_and_equal_content_keeps_its_date(fleet):
    fleet.put("net", "first", "bad")
    fleet.drop("net", 2)
    assert fleet.put("net", "later") == 3
    fleet.drop("net")
    assert fleet.run(await fleet.job(publish="net"), "again")["published"] == 4
    before = fleet.reader.files.find("net", 4)
    fleet.clock.advance(60_000)
    assert fleet.run(await fleet.job(publish="net"), "again")["published"] == 4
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


async def test_number_that_an_entry_has_reused_does_not_count_as_dropped(fleet):
    fleet.put("net", "bad")
    fleet.drop("net", 1)
    fleet.apply(c.PutFiles(fleet.clock.now, "net", root_of("good"), 1, 1, "data", (), 0, 0))
    assert fleet.run(await fleet.job(inputs=["net@latest"], publish="net"), "next")["published"] == 2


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
    assert fleet.reader.files.made_from("net", 2) == ["best@2-3"]
    assert fleet.reader.files.made_from("ne", 2) == []
