"""What a roll-back withdraws, cancels and rewinds, how it is undone, and which drops are rejected."""

import pytest

from coordination.errors import InvalidInput, Refused
from coordination.leader.sources import awaited_files
from coordination.leader.voters import Voters
from coordination.queue import commands as c
from coordination.queue.versions.keeping import PIN, WITHDRAWN_MS
from tests.unit.coordination.leader.series.conftest import failure, root_of

TRAINER = """
kinds:
  train:
    command: [./train]
    inputs: {batches: batches@new, previous: net@latest}
    publish: net
    keep: %d
    populate: {after: {batches: 1}}
"""


async def make(fleet, name, *inputs, **body):
    """Runs a user's job that reads the inputs and publishes the name. Returns its record."""
    id = await fleet.job(inputs={f"in{n}": text for n, text in enumerate(inputs)}, publish=name, **body)
    await awaited_files.bind_ready(fleet.dispatcher, fleet.reader.sources.ready())
    return fleet.run(id, id)


async def train(fleet, times=1):
    """Uploads a batch, and runs the training that it triggers."""
    for _ in range(times):
        fleet.put("batches", fleet.clock.now)
        fleet.run(id := await fleet.next("train"), id)


def drop(fleet, name, version, **allowed):
    return fleet.apply(c.DropFiles(fleet.clock.now, name, version, by_hand=True, descent=True, **allowed))


async def test_roll_back_reaches_descendants_through_versions_that_are_gone(fleet):
    fleet.put("net", "good")
    await make(fleet, "games", "net@latest")
    fleet.put("net", "bad")
    await make(fleet, "best", "net")
    await make(fleet, "games", "best@latest")
    await make(fleet, "report", "games@last5")
    fleet.put("best", "unrelated", keep=1)
    dry_run = fleet.reader.files.roll_back(c.RollBack(0, "net", 1)).plan()
    assert fleet.versions("net") == [1, 2]
    assert fleet.roll_back("net", 1) == dry_run
    assert dry_run["withdrawn"] == ["games@2", "net@2", "report@1"]
    assert [fleet.versions(name) for name in ("net", "games", "best", "report")] == [[1], [1], [2], []]
    assert fleet.put("net", "next") == 3


@pytest.mark.parametrize("source", [{"inputs": ["net"]}, {"inputs": ["net@latest"]}, {"publish": "net"}])
async def test_descent_passes_through_from_also_after_the_roll_back(fleet, source):
    fleet.put("net", "good", *(["bad"] if "inputs" in source else []))
    fleet.run(first := await fleet.job(**source), "bad")
    await make(fleet, "best", **{"from": {"in": first}})
    assert fleet.roll_back("net", 1)["withdrawn"] == ["best@1", "net@2"]
    fleet.put("net", "good again")
    late = await make(fleet, "best", "net@latest", **{"from": {"in": first}})
    assert "which was withdrawn" in failure(late)


async def test_readers_are_cancelled_and_publish_nothing_if_they_are_retried(fleet):
    fleet.put("net", "good")
    unaffected = [await fleet.job(inputs=[text], publish="games") for text in ("net", "net@latest")]
    fleet.put("net", "bad")
    fleet.start(running := await fleet.job(inputs=["net@last2"]))
    pending = await fleet.job(inputs=["net"], publish="games")
    sweep = {"command": ["x"], "inputs": ["net"], "array": 3}
    (array,) = (await fleet.dispatcher.submitter.submit([sweep], batch=False, key="", digest=""))["ids"]
    assert fleet.roll_back("net", 1)["cancelled"] == [array, pending, running]
    assert fleet.ids("command") == unaffected
    fleet.apply(c.Retry(fleet.clock.now, pending))
    assert "net@2, which was withdrawn" in failure(fleet.run(pending, "bad games"))
    assert [fleet.run(id, id)["published"] for id in unaffected] == [1, 2]


async def test_job_whose_version_is_withdrawn_between_its_lookup_and_its_entry_publishes_nothing(fleet):
    fleet.put("net", "good", "bad")
    propose = fleet.dispatcher.propose

    async def after_roll_back(command):
        fleet.roll_back("net", 1)
        return await propose(command)

    fleet.dispatcher.propose = after_roll_back
    assert "net@2, which was withdrawn" in failure(await make(fleet, "games", "net"))


async def test_member_changes_only_own_names_and_jobs_and_learns_of_the_others(fleet):
    fleet.put("net", "good", "bad", user="ann")
    fleet.put("best", "bob's", user="bob")
    await make(fleet, "best", "net")
    own, other = [await fleet.job(inputs=["net"], publish="games", user=user) for user in ("ann", "bob")]
    assert fleet.roll_back("net", 1, user="bob", only_own=True).status == 403
    plan = fleet.roll_back("net", 1, user="ann", only_own=True)
    assert (plan["withdrawn"], plan["cancelled"]) == (["net@2"], [own])
    assert (plan["versions_of_others"], plan["jobs_of_others"]) == (["best@2"], [other])
    assert "which was withdrawn" in failure(fleet.run(other, "games"))
    assert (await make(fleet, "games", "best"))["published"] == 1


async def test_surviving_sources_are_those_that_the_target_did_not_have(fleet):
    for content in ("good", "bad"):
        fleet.put("net", content)
        await make(fleet, "best", "net")
    assert fleet.roll_back("best", 1)["surviving_sources"] == ["net@2"]


async def test_trainer_gets_its_batches_again_and_its_cancelled_job_is_no_failure(fleet):
    await fleet.define(TRAINER % 9)
    await train(fleet, 3)
    fleet.put("batches", "fourth")
    fleet.start(await fleet.next("train"))
    plan = fleet.roll_back("net", 1)
    assert plan["rewound"] == [{"series": "train", "name": "batches", "used": 1, "missing": ""}]
    inputs = fleet.start(await fleet.next("train"))["inputs"]
    assert (inputs["batches"]["versions"], inputs["previous"]["version"]) == ("2-4", 1)


async def test_revert_names_the_roll_back_which_also_stops_the_reverted_code(fleet):
    text = "kinds: {play: {command: [%s], publish: games, keep: 2, populate: {pending: 1}}}"
    for code, games in (("good", "a"), ("bad", "bcd")):
        await fleet.define(text % code, replace=True)
        for content in games:
            fleet.run(await fleet.next("play"), content)
    fleet.start(running := await fleet.next("play"))
    warning = "the reverted code has published games@3-4, which stay; to withdraw them, roll back to games@1"
    assert warning in (await fleet.revert(1))["warnings"]
    assert fleet.roll_back("games", 1)["cancelled"] == [running]
    fleet.run(await fleet.next("play"), "e")
    fleet.start(await fleet.next("play"))
    await fleet.define((text % "good").replace("{play", "{other: {command: [x]}, play"))
    await fleet.populate()
    assert fleet.roll_back("games", 1)["cancelled"] == []  # that job's code is still in force


async def test_batches_that_keep_has_deleted_are_reported(fleet):
    await fleet.define(TRAINER % 9)
    await train(fleet, 3)
    fleet.put("batches", "fourth", keep=2)
    assert fleet.roll_back("net", 1)["rewound"][0]["missing"] == "2"
    assert "batches@new lacks batches@2" in fleet.run(await fleet.next("train"), "net")["warnings"][0]


async def test_reader_whose_earlier_publications_keep_has_deleted_does_not_repeat_them(fleet):
    await fleet.define((TRAINER % 2).replace(", previous: net@latest", ""))
    await train(fleet, 5)
    await fleet.populate()
    plan = fleet.roll_back("batches", 3)
    assert (plan["emptied"], plan["rewound"][0]["used"]) == (["net"], 3)


async def test_running_reader_does_not_skip_what_was_rewound(fleet):
    await fleet.define((TRAINER % 9).replace(", previous: net@latest", ""))
    await train(fleet, 2)
    fleet.put("batches", "third")
    fleet.start(running := await fleet.next("train"))
    fleet.roll_back("net", 1)
    fleet.finish(running, "from the third batch")
    assert fleet.start(await fleet.next("train"))["inputs"]["batches"]["versions"] == "2-3"


async def test_reader_that_is_out_of_the_definition_is_rewound_too(fleet):
    await fleet.define(TRAINER % 9)
    await train(fleet, 2)
    await fleet.define("kinds: {other: {command: [./other], keep: 1}}")
    assert fleet.roll_back("net", 1)["rewound"] == [{"series": "train", "name": "batches", "used": 1, "missing": ""}]
    await fleet.define(TRAINER % 9)
    assert fleet.run(await fleet.next("train"), "again")["inputs"]["batches"]["versions"] == "2"


async def test_reader_that_has_another_window_for_a_while_is_rewound_too(fleet):
    await fleet.define(TRAINER % 9)
    await train(fleet, 2)
    await fleet.define((TRAINER % 9).replace("@new", "@last2"))
    assert fleet.roll_back("net", 1)["rewound"] == [{"series": "train", "name": "batches", "used": 1, "missing": ""}]
    await fleet.revert(1)
    assert fleet.run(await fleet.next("train"), "again")["inputs"]["batches"]["versions"] == "2"


async def test_reader_that_has_another_window_for_a_while_is_told_of_a_restored_batch(fleet):
    await fleet.define(TRAINER % 9)
    fleet.put("model", "first", "withdrawn for a while")
    await make(fleet, "batches", "model")
    fleet.roll_back("model", 1)
    await train(fleet)
    await fleet.define((TRAINER % 9).replace("@new", "@last2"))
    assert fleet.roll_back("model", 2)["rewound"] == [{"series": "train", "name": "batches", "used": 2, "missing": "1"}]


async def test_former_reader_is_not_rewound_once_it_has_run_with_another_window(fleet):
    await fleet.define(TRAINER % 9)
    await train(fleet, 2)
    await fleet.define((TRAINER % 9).replace("@new", "@last2"))
    await train(fleet)
    assert (fleet.roll_back("net", 1)["rewound"], await fleet.populate()) == ([], 0)


async def test_batch_that_only_a_withdrawn_publication_has_read_is_reported(fleet):
    await fleet.define((TRAINER % 9).replace(", previous: net@latest", ""))
    fleet.put("model", "good")
    fleet.put("model", "bad")
    fleet.put("batches", "sound")
    await make(fleet, "batches", "model")
    fleet.run(await fleet.next("train"), "of both")
    await train(fleet)
    plan = fleet.roll_back("model", 1)
    assert plan["withdrawn"] == ["batches@2", "model@2", "net@1"]
    assert plan["rewound"] == [{"series": "train", "name": "batches", "used": 3, "missing": "1"}]


async def test_batch_that_a_restored_publication_has_passed_is_reported(fleet):
    await fleet.define(TRAINER % 9)
    await train(fleet)
    fleet.put("model", "first")
    fleet.put("model", "withdrawn for a while")
    await make(fleet, "batches", "model")
    fleet.roll_back("model", 1)
    await train(fleet)
    fleet.roll_back("net", 1)
    fleet.roll_back("model", 2)
    assert fleet.roll_back("net", 2)["rewound"] == [{"series": "train", "name": "batches", "used": 3, "missing": "2"}]


async def test_restored_batch_whose_publication_stays_withdrawn_is_reported(fleet):
    await fleet.define(TRAINER % 9)
    await train(fleet)
    fleet.put("model", "first")
    fleet.put("model", "withdrawn for a while")
    await make(fleet, "batches", "model")
    fleet.run(await fleet.next("train"), "stays withdrawn")
    fleet.roll_back("model", 1)
    fleet.roll_back("net", 1)
    await train(fleet)
    assert fleet.roll_back("model", 2)["rewound"] == [{"series": "train", "name": "batches", "used": 3, "missing": "2"}]


async def test_restored_batch_that_the_roll_back_itself_has_passed_is_reported(fleet):
    await fleet.define((TRAINER % 1).replace(", previous: net@latest", ""))
    fleet.put("batches", "first", "never read")
    fleet.roll_back("batches", 1)
    await train(fleet)
    fleet.roll_back("batches", 2)
    assert fleet.roll_back("batches", 3)["rewound"][0]["used"] == 3
    await train(fleet)
    await fleet.populate()
    assert fleet.roll_back("batches", 2)["rewound"] == [
        {"series": "train", "name": "batches", "used": 2, "missing": "2"}
    ]


async def test_running_reader_that_would_skip_a_restored_batch_starts_again(fleet):
    await fleet.define(TRAINER % 9)
    fleet.put("model", "first")
    fleet.put("model", "withdrawn for a while")
    await make(fleet, "batches", "model")
    fleet.roll_back("model", 1)
    fleet.put("batches", "later")
    fleet.start(running := await fleet.next("train"))
    assert fleet.roll_back("model", 2)["cancelled"] == [running]
    assert fleet.run(await fleet.next("train"), "of both")["inputs"]["batches"]["versions"] == "1-2"


async def test_undoing_a_restoration_leaves_a_line_that_a_surviving_model_has_read(fleet):
    fleet.put("games", "first")
    fleet.put("games", "restored")
    fleet.roll_back("games", 1)
    fleet.put("games", "other line")
    await make(fleet, "report", "games")
    fleet.roll_back("games", 2)
    fleet.put("games", "later")
    await make(fleet, "net", "games@last2")
    plan = fleet.roll_back("report", 1)
    assert (plan["restored"], plan["withdrawn"]) == (["games@3", "report@1"], [])


async def test_other_triggers_do_not_rewind(fleet):
    fleet.put("batches", "first")
    await fleet.define((TRAINER % 9).replace("@new", "@last2"))
    await train(fleet, 3)
    assert (fleet.roll_back("net", 1)["rewound"], await fleet.populate()) == ([], 0)


async def test_mistaken_roll_back_is_undone_with_all_that_it_withdrew(fleet):
    await fleet.define(TRAINER % 2)
    await train(fleet, 2)
    await make(fleet, "best", "net")
    reader = await fleet.job(inputs=["net"], publish="games")
    before = fleet.reader.files.versions("net")
    fleet.roll_back("net", 1)
    fleet.run(await fleet.next("train"), "other branch")
    await fleet.populate()
    assert fleet.versions("net") == [1, 3]  # the withdrawn one counts towards no `keep`
    plan = fleet.roll_back("net", 2)
    assert (plan["restored"], plan["withdrawn"]) == (["best@1", "net@2"], ["net@3"])
    assert (fleet.reader.files.versions("net"), await fleet.populate()) == (before, 0)
    fleet.apply(c.Retry(fleet.clock.now, reader))
    assert fleet.run(reader, "games")["published"] == 1


async def test_restoring_a_version_restores_its_ancestors_and_no_other_branch(fleet):
    fleet.put("net", "first")
    for last in (2, 1):  # 2 and 3, and then 4 on top of 2
        for _ in range(last):
            await make(fleet, "net", "net")
        await make(fleet, "best", "net")
        fleet.roll_back("net", last)
    assert fleet.roll_back("best", 2)["restored"] == ["best@2", "net@2+4"]


async def test_mistaken_restoration_is_undone_too(fleet):
    fleet.put("net", "good", "bad")
    await make(fleet, "best", "net")
    fleet.roll_back("net", 1)
    await make(fleet, "net", "net")
    fleet.roll_back("net", 2)
    await make(fleet, "games", "best")
    reader = await fleet.job(inputs=["games"])
    plan = fleet.roll_back("net", 3)
    assert (plan["withdrawn"], plan["restored"]) == (["best@1", "games@1", "net@2"], ["net@3"])
    assert plan["cancelled"] == [reader]
    assert fleet.roll_back("net", 2)["restored"] == ["best@1", "games@1", "net@2"]


async def test_version_that_two_roll_backs_took_returns_when_both_are_undone(fleet):
    for name in ("net", "data"):
        fleet.put(name, 1, 2)
    await make(fleet, "report", "net", "data")
    plans = [fleet.roll_back(name, version) for version in (1, 2) for name in ("net", "data")]
    assert [plan["restored"] for plan in plans[2:]] == [["net@2"], ["data@2", "report@1"]]


async def test_member_cannot_restore_what_descends_from_the_withdrawn_version_of_another(fleet):
    fleet.put("net", "good", "bad")
    fleet.put("mine", "first", user="ann")
    await make(fleet, "mine", "net")
    fleet.roll_back("net", 1)
    assert "descends from the withdrawn net@2" in fleet.roll_back("mine", 2, user="ann", only_own=True).detail


async def test_restored_versions_that_a_reader_has_passed_are_reported(fleet):
    await fleet.define("kinds: {label: {command: [x], inputs: {in: data@new}, populate: {after: {data: 1}}}}")
    fleet.put("data", 1, 2)
    fleet.roll_back("data", 1)
    fleet.put("data", 3)
    fleet.run(await fleet.next("label"))
    assert fleet.roll_back("data", 2)["rewound"][0]["missing"] == "2"


async def test_withdrawn_version_is_no_input_and_stays_for_a_day_unless_it_is_pinned(fleet):
    fleet.put("net", "good", "bad", "pinned")
    fleet.roll_back("net", 1)
    fleet.apply(c.MarkVersion(fleet.clock.now, "net", 3, add=(PIN,)))
    with pytest.raises(InvalidInput, match="net@2"):
        await fleet.job(inputs=["net@2"])
    for wait_ms, staying in ((WITHDRAWN_MS - 5_000, ["bad", "pinned"]), (5_000, ["pinned"])):
        fleet.clock.advance(wait_ms)
        await fleet.populate()
        assert fleet.reader.files.needed(map(root_of, ["bad", "pinned"])) == set(map(root_of, staying))
    assert (fleet.reader.files.withdrawn("net"), fleet.put("net", "next")) == ("3", 4)


async def test_repeated_request_does_not_withdraw_what_came_after_it(fleet):
    fleet.put("net", "good", "bad")
    first = fleet.roll_back("net", 1, key="k")
    fleet.put("net", "next")
    assert (fleet.roll_back("net", 1, key="k"), fleet.versions("net")) == (first, [1, 3])


async def test_missing_target_is_rejected_with_the_versions_that_exist(fleet):
    fleet.put("net", 1, 2, 3, keep=2)
    assert "those that exist are 2-3" in fleet.roll_back("net", 1).detail


async def test_trainer_loses_its_last_version_only_if_the_request_allows_it(fleet):
    await fleet.define(TRAINER % 1)
    await train(fleet, 2)
    await fleet.populate()
    for refused in (fleet.roll_back("batches", 1), drop(fleet, "net", 2), drop(fleet, "net", 0)):
        assert isinstance(refused, Refused) and "from which a trainer continues" in refused.detail
    assert fleet.roll_back("batches", 1, may_empty=True)["withdrawn"] == ["batches@2", "net@2"]
    assert drop(fleet, "batches", 0) == 2


async def test_version_with_descendants_is_dropped_only_alone_or_as_the_oldest(fleet):
    fleet.put("net", "first")
    for _ in range(3):
        await make(fleet, "net", "net")
    assert "net@3 came from net@2; p2pctl files rollback net@1" in drop(fleet, "net", 2).detail
    assert [drop(fleet, "net", 4), drop(fleet, "net", 2, alone=True), drop(fleet, "net", 1)] == [1, 1, 1]


async def test_versions_of_the_previous_release_get_their_ancestors_and_holds(fleet):
    """Until all voters are upgraded, entries have the form and the rules of 0.6.0."""
    apply = fleet.apply
    fleet.dispatcher.voters = lambda: Voters(are_upgraded=False)
    fleet.apply = lambda command: apply(c.decode(c.encode(command, 35)))
    fleet.put("net", "good", tags=("promoted",))
    fleet.put("net", "bad")
    fleet.run(source := await fleet.job(inputs=["net"]), "bad too")
    await make(fleet, "best", **{"from": {"in": source}})
    await make(fleet, "games", "best@latest")
    fleet.start(running := await fleet.job(inputs=["games@last5"]))
    assert not fleet.state._names.is_upgraded
    plan = apply(c.RollBack(fleet.clock.now, "net", 1))
    assert (plan["withdrawn"], plan["cancelled"]) == (["best@1", "games@1", "net@2"], [running])
    fleet.put("net", "third", "fourth", keep=1)  # the present rules stay, although this entry lacks their flag
    assert fleet.versions("net") == [1, 4]


async def test_restoring_a_version_restores_an_ancestor_that_was_withdrawn_after_it(fleet):
    fleet.put("net", "first", "second")
    await make(fleet, "net", "net@latest")
    for version in (2, 1, 2, 1, 3):
        fleet.roll_back("net", version)
    assert fleet.versions("net") == [1, 2, 3]
