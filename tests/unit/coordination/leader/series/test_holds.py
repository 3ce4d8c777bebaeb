"""What holds a version against each kind of `keep`, and what a change of the definition may delete."""

import pytest

from coordination.errors import Refused
from coordination.leader.monitoring import recurring_facts, recurring_work
from coordination.queue import commands as c
from coordination.queue.tables import files as file_table
from coordination.queue.versions.keeping import PIN
from tests.unit.coordination.leader.series.conftest import INFERENCE
from tests.unit.coordination.leader.series.test_keep import PLAY, play


def playing(keep, command="./play", more=""):
    return f"kinds:\n{PLAY}{more}".replace("keep: 2", f"keep: {keep}").replace("./play", command)


def mark(fleet, version, **changes):
    return fleet.apply(c.MarkVersion(fleet.clock.now, "uploads", version, **changes))


async def by_kind(fleet, *contents):
    await play(fleet, *contents)


async def by_upload(fleet, *contents):
    fleet.put("uploads", *contents, keep=await fleet.dispatcher.trimmer.usable_keep(2))


def alerts(fleet):
    facts = recurring_facts.read(fleet.dispatcher.kinds, fleet.clock.now, fleet.reader, populates=True)
    return [finding.says for finding in recurring_work.check(facts)]


@pytest.mark.parametrize("add", [by_kind, by_upload])
@pytest.mark.parametrize("hold", ["pin", "tag", "plain reader", "late reader", "kind", "schedule"])
async def test_each_hold_lasts_against_each_keep_until_it_is_lifted(fleet, add, hold):
    await fleet.define(playing(2))
    await add(fleet, *"ab")
    for waiting in fleet.ids("play"):  # as the last job of its definition, it would hold its version
        fleet.apply(c.Cancel(fleet.clock.now, (waiting,), "test"))
    tags = {"pin": (PIN,), "tag": ("milestone",)}.get(hold, ())
    mark(fleet, 2, add=tags)
    if hold.endswith("reader"):
        fleet.start(reader := await fleet.job(inputs=["uploads" if hold == "plain reader" else "uploads@latest"]))
    elif hold == "kind":
        await fleet.define(playing(2, more="  ladder: {command: [x], inputs: {first: uploads@2}}\n"), replace=True)
    elif hold == "schedule":
        await fleet.scheduler.put("ladder", {"cron": "0 3 1 1 *", "job": {"command": ["x"], "inputs": ["uploads@2"]}})
    await add(fleet, *"cdef")
    assert fleet.versions("uploads") == [2, 5, 6]
    mark(fleet, 2, remove=tags)
    if hold.endswith("reader"):
        fleet.finish(reader)
    elif hold == "kind":  # a revert must still find the version
        for number in range(10):
            assert 2 in fleet.versions("uploads")
            await fleet.define(playing(2) + f"# {number}")
    elif hold == "schedule":
        await fleet.scheduler.drop("ladder")
    await add(fleet, "g")
    assert fleet.versions("uploads") == [6, 7]


async def test_reader_of_one_version_does_not_hold_its_equals(fleet):
    await fleet.define(playing(2))
    await play(fleet, "same")
    await fleet.job(inputs=["uploads"])
    await play(fleet, *["same"] * 4)
    assert fleet.versions("uploads") == [1, 4, 5]


async def test_tag_of_every_upload_holds_only_its_newest_version(fleet):
    fleet.put("net", 1, 2, tags=("promoted",), keep=2)
    fleet.put("net", 3, 4, 5, keep=2)
    assert fleet.versions("net") == [2, 4, 5]


async def test_unchanged_upload_adds_its_tags_and_removes_none(fleet):
    for tags in (("promoted",), (), ("stable",)):
        fleet.put("net", "same", tags=tags)
    assert fleet.reader.files.find("net", 1).tags == "promoted stable"


@pytest.mark.parametrize("version", [0, 1])
async def test_pinned_version_cannot_be_dropped(fleet, version):
    fleet.put("uploads", 1, 2)
    mark(fleet, 1, add=(PIN,))
    assert "uploads@1 is pinned" in fleet.apply(c.DropFiles(fleet.clock.now, "uploads", version, by_hand=True)).detail


async def test_only_the_owner_marks_a_version(fleet):
    fleet.put("uploads", 1, user="ann")
    assert [mark(fleet, n, add=(PIN,), user="bob", only_own=True).status for n in (1, 2)] == [403, 404]


async def test_last_version_of_each_stored_definition_stays_with_its_job(fleet):
    for number in range(12):
        await fleet.define(playing(1, f"./play{number}"), replace=True)
        *_, maker = await play(fleet, f"first {number}", f"last {number}")
    assert fleet.versions("uploads") == list(range(6, 25, 2))
    assert len(fleet.ids("play", "completed")) == 10 and fleet.reader.job(maker)


async def test_job_that_waits_through_a_deploy_does_not_replace_the_last_version_of_its_definition(fleet):
    train = "  train: {command: [x], inputs: uploads@latest, publish: net, keep: 1, populate: {after: {uploads: 1}}}\n"
    await fleet.define(playing(9, "./good", train))
    await play(fleet, "a")
    fleet.run(await fleet.next("train"), "good")
    await play(fleet, "b")
    await fleet.define(playing(9, "./bad", train), replace=True)
    await play(fleet, "bad games")
    fleet.run(await fleet.next("train"), "bad")
    await fleet.populate()
    assert fleet.versions("net") == [1, 2]


async def test_reader_that_holds_uploads_cannot_be_removed_unasked(fleet):
    await fleet.elect(INFERENCE)
    await by_upload(fleet, *"abcd")
    with pytest.raises(Refused, match="would delete 2 versions of uploads"):
        await fleet.define("kinds: {}")
    await fleet.elect()  # its file lacks the reader
    await by_upload(fleet, "e")
    assert len(fleet.versions("uploads")) == 5 and "would delete" in (await fleet.problems())[0]


async def test_series_that_has_its_keep_goes_on_at_the_limit_of_versions(fleet, monkeypatch):
    await fleet.define(playing(2))
    await play(fleet, *"ab")
    monkeypatch.setattr(file_table, "MAX_VERSIONS", 2)
    await play(fleet, "c")
    assert fleet.versions("uploads") == [2, 3]
    assert fleet.run(await fleet.job(publish="other"), "x")["state"] == "failed"


@pytest.mark.parametrize("dry_run", [False, True])
async def test_smaller_keep_is_rejected_unless_the_request_allows_its_deletions(fleet, dry_run):
    await fleet.define(playing(9))
    await play(fleet, *"abcde")
    mark(fleet, 1, add=(PIN,))
    fleet.start(reader := await fleet.job(inputs=["uploads@last9"]))
    with pytest.raises(Refused, match="would delete 2 versions of uploads"):
        await fleet.define(playing(2), dry_run=dry_run)
    fleet.finish(reader)
    await fleet.populate()
    assert fleet.versions("uploads") == [1, 2, 3, 4, 5]
    plan = await fleet.define(playing(2), dry_run=dry_run, may_delete=True)
    await fleet.populate()
    assert "this definition deletes 2 versions of uploads" in plan["warnings"]
    assert fleet.versions("uploads") == ([1, 2, 3, 4, 5] if dry_run else [1, 4, 5])


async def test_smaller_keep_is_rejected_if_it_deletes_the_outputs_of_jobs(fleet):
    await fleet.define(playing(9).replace("publish: uploads, ", ""))
    await play(fleet, *"abc")
    with pytest.raises(Refused, match="would delete the outputs of 2 jobs of play"):
        await fleet.define(playing(1).replace("publish: uploads, ", ""))


async def test_smaller_keep_that_deletes_nothing_now_is_accepted(fleet):
    await fleet.define(playing(9))
    await play(fleet, *"ab")
    assert (await fleet.define(playing(2), replace=True))["warnings"] == []


async def test_revert_to_an_earlier_revert_has_the_keep_that_was_in_force_then(fleet):
    await fleet.define(playing(2))
    await fleet.define(playing(9, "./other"))
    await fleet.revert(1)
    await fleet.define(playing(1, "./third"))
    await fleet.revert(3)
    await fleet.elect()
    await play(fleet, *"abcd")
    assert fleet.versions("uploads") == [1, 2, 3, 4]


async def test_revert_never_lowers_keep_also_under_a_new_leader(fleet):
    await fleet.define(playing(2))
    await fleet.define(playing(9, "./other"))
    assert "kinds.play.keep stays 9" in (await fleet.revert(1))["warnings"][0]
    await fleet.elect()
    await play(fleet, *"abcd")
    assert (fleet.versions("uploads"), await fleet.problems()) == ([1, 2, 3, 4], [])
    with pytest.raises(Refused, match="would delete 2 versions"):
        await fleet.define(playing(2))


async def test_smaller_keep_in_the_file_of_a_new_leader_waits_for_an_operator(fleet):
    await fleet.elect(playing(4))
    await play(fleet, *"abcd")
    await fleet.elect(playing(1))
    await play(fleet, "e")
    (problem,) = await fleet.problems()
    assert "would delete 3 versions of uploads" in problem and fleet.versions("uploads") == [2, 3, 4, 5]
    await fleet.applier.return_to_files(dry_run=False, may_delete=True)
    assert (await fleet.problems(), fleet.versions("uploads")) == ([], [5])


async def test_reader_that_is_behind_cannot_be_removed_unasked(fleet):
    await fleet.define(INFERENCE + PLAY)
    await play(fleet, *"abc")
    with pytest.raises(Refused, match="would delete 1 version of uploads"):
        await fleet.define(playing(2))


async def test_absent_reader_is_told_what_it_has_missed(fleet):
    await fleet.define(INFERENCE + PLAY)
    await play(fleet, "a")
    fleet.run(await fleet.next("infer"))
    assert "infer no longer reads uploads@new" in (await fleet.define(playing(2)))["warnings"][0]
    await play(fleet, *"bcdef")
    fleet.drop("uploads", 5)  # a user knows about this one
    (warning,) = (await fleet.define(INFERENCE + PLAY))["warnings"]
    record = fleet.run(await fleet.next("infer"))
    assert all("uploads@3-4," in text for text in (warning, *record["warnings"], *alerts(fleet)))
    assert (len(record["warnings"]), len(alerts(fleet))) == (1, 1)


@pytest.mark.parametrize(("age_ms", "warnings"), [(0, 1), (3_600_000, 0)])
async def test_period_that_keep_has_cut_short_is_reported(fleet, age_ms, warnings):
    await fleet.define(playing(2))
    await play(fleet, "a")
    fleet.clock.advance(age_ms)
    await play(fleet, *"bc")
    assert len(fleet.run(await fleet.job(inputs=["uploads@last1h"]))["warnings"]) == warnings


async def test_renamed_kinds_take_over_their_versions_and_positions_also_after_a_revert(fleet):
    await fleet.define(INFERENCE + PLAY)
    await play(fleet, *"ab")
    fleet.run(await fleet.next("infer"))
    renamed = (INFERENCE + "    aliases: [infer]\n" + PLAY).replace("infer:", "label:")
    await fleet.define(renamed.replace("play: {", "act: {aliases: [play], "), replace=True)
    for content in "cd":
        fleet.run(await fleet.next("act"), content)
        assert fleet.run(await fleet.next("label"))["inputs"]["batch"]["count"] == 1
    await fleet.populate()
    assert fleet.versions("uploads") == [2, 3, 4]  # 2 is the last of the first definition
    await fleet.revert(1)
    assert await fleet.why("infer") == "0 of 1 new versions of uploads"


async def test_smaller_keep_is_rejected_although_another_upload_would_delete_the_same(fleet):
    await fleet.define(INFERENCE + playing(9).removeprefix("kinds:\n"))
    await play(fleet, *"abcd")
    fleet.put("uploads", "by hand", keep=1)
    fleet.run(await fleet.next("infer"))
    with pytest.raises(Refused, match="would delete 2 versions"):
        await fleet.define(INFERENCE + playing(2).removeprefix("kinds:\n"))


async def test_revert_across_a_renaming_whose_alias_is_gone_never_lowers_keep(fleet):
    await fleet.define(playing(2))
    await fleet.define(playing(9).replace("play: {", "act: {aliases: [play], "))
    await fleet.define(playing(9).replace("play: {", "act: {"))
    assert any("kinds.play.keep stays 9" in warning for warning in (await fleet.revert(1))["warnings"])


async def test_job_from_before_a_renaming_has_the_position_of_all_names(fleet):
    renamed = INFERENCE.replace("infer:", "label:")
    await fleet.define(renamed + PLAY)
    await play(fleet, *"ab")
    fleet.run(await fleet.next("label"))
    await fleet.define(INFERENCE + "    aliases: [label]\n" + PLAY)
    await play(fleet, "c")
    waiting = await fleet.next("infer")
    await fleet.define(renamed + "    aliases: [infer]\n" + PLAY, replace=False)
    assert fleet.run(waiting)["inputs"]["batch"]["versions"] == "3"


async def test_renaming_is_remembered_while_its_kind_is_out_of_the_definition(fleet):
    await fleet.define(INFERENCE + PLAY)
    await fleet.define(INFERENCE.replace("infer:", "label:") + "    aliases: [infer]\n" + PLAY)
    await play(fleet, *"ab")
    fleet.run(await fleet.next("label"))
    await fleet.define("kinds:\n" + PLAY)
    await fleet.revert(1)
    assert await fleet.why("infer") == "0 of 1 new versions of uploads"


async def test_renaming_without_an_alias_says_what_it_leaves_behind(fleet):
    await fleet.define(INFERENCE + PLAY)
    await play(fleet, "a")
    plan = await fleet.define((INFERENCE + PLAY).replace("infer:", "label:").replace("play:", "act:"))
    _, again, orphans = plan["warnings"]
    assert "label will process every version of uploads" in again and "fall under no `keep` any more" in orphans
