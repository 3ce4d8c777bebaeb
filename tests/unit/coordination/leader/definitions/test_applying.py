"""Which definition is in force, and what a plan says."""

import random

import pytest

from coordination.errors import InvalidInput
from coordination.queue import commands as c
from coordination.queue.tables.definition import Applied, changes_for
from tests.support.seeds import seeds

OLD, NEW = "a" * 64, "b" * 64
MINUTE = 60_000
WITH_CODE = "kinds: {play: {working_dir: game, command: [play]}}"


def numbered(number):
    return (
        f"kinds: {{play: {{command: [play, '{{n}}'], params: {{n: {number}}}, populate: {{pending: 1}}}}}}\n"
        f"schedules: {{tick: {{cron: '* * * * *', timezone: Asia/Kolkata, job: {{command: [tick, '{number}']}}}}}}\n"
    )


@seeds(2, in_campaign=3)
async def test_every_job_has_the_definition_in_force_and_a_schedule_runs_once_a_minute(fleet, seed):
    dice = random.Random(seed)
    applied, read, on_disk = None, 0, 0
    await fleet.elect(numbered(0))
    await fleet.turn()
    fleet.finish_all()
    for number in range(1, 40):
        is_due = dice.random() < 0.5
        fleet.clock.advance(MINUTE * is_due)
        match dice.choice(["apply", "plan", "reset", "edit", "restart", "elect"]):
            case "apply":
                await fleet.define(numbered(applied := number))
            case "plan":
                await fleet.define(numbered(number), dry_run=True)
                await fleet.applier.return_to_files(dry_run=True)
            case "reset":
                await fleet.applier.return_to_files(dry_run=False)
                applied, read = None, on_disk
            case "edit":
                fleet.file.write_text(numbered(on_disk := number))
            case "restart":
                await fleet.applier.read_file_again()
                read = on_disk
            case "elect":
                await fleet.elect(numbered(number))
                read = on_disk = number
        in_force = str(applied or read)
        assert (await fleet.submit(kind="play"))["command"] == ["play", in_force]
        fleet.finish_all()
        await fleet.turn()
        assert [job["command"] for job in fleet.finish_all()] == [["tick", in_force]] * is_due + [["play", in_force]]


async def test_schedule_does_not_overlap_after_a_new_definition_and_an_election(fleet):
    await fleet.define(numbered(1))
    for number in (2, 3):
        fleet.clock.advance(MINUTE)
        await fleet.turn()
        await fleet.define(numbered(number))
        await fleet.elect()
    assert [job["command"] for job in fleet.finish_all()] == [["tick", "1"], ["play", "1"]]


async def test_plan_lists_each_change_and_no_value_of_a_variable(fleet):
    before = "kinds: {old: {}, play: {working_dir: game, params: {n: 1}, env: {KEY: one}}}"
    after = "kinds: {new: {}, play: {working_dir: game, params: {n: true}, env: {KEY: two}, max_attempts: 3}}"
    await fleet.define(before, game=OLD)
    plan = await fleet.define(after, game=NEW)
    assert sorted(tuple(change.values()) for change in plan["changes"]) == [
        ("add", "kinds.new"),
        ("change", "kinds.play.env.KEY"),
        ("change", "kinds.play.max_attempts", None, 3),
        ("change", "kinds.play.params.n", 1, True),
        ("change", "kinds.play.working_dir", "game (content aaaaaaaaaaaa)", "game (content bbbbbbbbbbbb)"),
        ("remove", "kinds.old"),
    ]


async def test_same_definition_is_no_change_and_an_earlier_one_is_a_new_version(fleet):
    plans = [await fleet.define(numbered(number)) for number in (1, 1, 2, 1)]
    assert [(plan["version"], len(plan["changes"])) for plan in plans] == [(1, 2), (1, 0), (2, 2), (3, 2)]


async def test_variables_of_a_leader_do_not_change_an_applied_definition(fleet):
    text, variables = "kinds: {play: {command: [play], timeout_seconds: 10}}", {"RINGRIFT_PLAY_TIMEOUT": "99"}
    await fleet.elect(text, variables)
    (change,) = (await fleet.define(text))["changes"]
    assert (change["before"], change["after"]) == (99, 10)
    await fleet.elect(text, variables)
    assert (await fleet.submit(kind="play"))["timeout_seconds"] == 10


async def test_floor_takes_effect_in_the_same_term(fleet):
    await fleet.define("kinds: {play: {floor: 0.5}}")
    assert fleet.dispatcher.rounds.planner.shares.floors == {"play": 0.5}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("kinds:\n  play:\n    comand: [x]", ":3: kinds.play: unknown key `comand`"),
        ("kinds:\n  play:\n    populate: {pending: 1}", ":2: kinds.play.command: "),
        ("kinds:\n  play: {command: ['{n}'], populate: {pending: 1}}", ":2: kinds.play.params.n: "),
        ("kinds:\n  play:\n    environment: requirements.txt", ":3: kinds.play.environment: "),
        ("kinds: {}\nschedules:\n  a:\n    cron: '@daily'\n    job: {kind: x}", ":5: schedules.a.job.kind: "),
        ("kinds: {}\nloops:\n  a:\n    jobs:\n    - command: [x]\n    - kind: x", ":6: loops.a.jobs[1].kind: "),
        ("kinds: {}\nloops:\n  a:\n    jobs:\n    - {command: [x], from: {a: '#7'}}", ":5: loops.a.jobs[0]."),
        ("kinds: {k: {command: [x], outputs: state/a}}\nloops: {a: {jobs: [kind: k]}}", ":2: loops.a.jobs[0].outputs"),
    ],
)
async def test_invalid_file_changes_nothing_and_its_error_has_the_line(fleet, text, error):
    await fleet.elect(numbered(1))
    fleet.file.write_text(text)
    (warning,) = await fleet.applier.read_file_again()
    assert f"{fleet.file}{error}" in warning
    for change in (fleet.define(text), fleet.applier.return_to_files(dry_run=False)):
        with pytest.raises(InvalidInput) as raised:
            await change
        assert f"jobs.yaml{error}" in str(raised.value)
    assert (await fleet.submit(kind="play"))["command"] == ["play", "1"]


async def test_file_without_its_folder_keeps_the_earlier_one_and_says_so(fleet):
    with pytest.raises(InvalidInput, match=r":1: kinds\.play\.working_dir: the folder game was not sent"):
        await fleet.define(WITH_CODE)
    await fleet.define(WITH_CODE, game=OLD)
    assert "stays as it was" in (await fleet.define(f"{WITH_CODE} # edited"))["warnings"][0]
    assert (await fleet.submit(kind="play"))["working_dir"] == OLD


async def test_folder_is_kept_and_copied_while_the_definition_names_it(fleet):
    files = fleet.reader.files
    await fleet.define(WITH_CODE, game=OLD)
    for text in (WITH_CODE, f"{WITH_CODE} # edited"):
        await fleet.define(text, game=NEW)
    assert (files.needed([OLD, NEW]), files.wanted_copies("", 9)) == ({OLD, NEW}, [(OLD, 0), (NEW, 0)])
    assert [*map(str, files.owners.of_trees([NEW]))] == ["folder game of the applied jobs.yaml"]
    assert [*map(str, files.owners.of_trees([OLD]))] == ["folder game (version 1) of the applied jobs.yaml"]


async def test_removed_parts_stop_but_their_jobs_can_still_be_found(fleet):
    await fleet.define(numbered(1))
    await fleet.scheduler.put("mine", {"cron": "@daily", "job": {"kind": "play"}})
    await fleet.turn()
    assert (await fleet.define("kinds: {}"))["warnings"] == ["the schedule mine cannot run without the kind play"]
    assert [row["name"] for row in await fleet.scheduler.rows()] == ["mine"]
    assert (await fleet.health())["details"]["kinds"] == {}
    assert await fleet.dispatcher.definitions.kind_of_jobs("play") == "play"
    with pytest.raises(InvalidInput):
        await fleet.dispatcher.definitions.kind_of_jobs("paly")


async def test_plan_warns_of_all_that_would_keep_jobs_from_running(fleet):
    await fleet.elect(enabled=False)
    kinds = "play: {command: [x], secrets: KEY, populate: {pending: 1}}, test: {command: [x], inputs: model}"
    plan = await fleet.define(f"kinds: {{{kinds}}}")
    for warning, cause in zip(plan["warnings"], ("'model'", "no secret KEY", "--no-populate"), strict=True):
        assert cause in warning


async def test_plan_catches_typos_that_would_keep_the_fleet_busy_in_vain(fleet):
    fleet.publish("model", OLD)
    text = "kinds: {k: {command: [x], inputs: model, publish: %s}}\nloops: {a: {jobs: [kind: k], until: {%s: 5}}}"
    assert (await fleet.define(text % ("model", "iteration")))["warnings"] == []
    with pytest.raises(InvalidInput, match="did you mean `iteration`"):
        await fleet.define(text % ("model", "iterations"))
    (frozen,) = (await fleet.define(text % ("modle", "iteration")))["warnings"]
    assert "publishes any more" in frozen


async def test_loop_whose_jobs_do_not_fit_together_is_rejected_but_only_a_warning_in_a_file(fleet):
    text = "kinds: {k: {command: [x], outputs: games}}\nloops: {a: {jobs: [kind: k, {command: [y], from: {%s: '#0'}}]}}"
    assert (await fleet.define(text % "played"))["warnings"] == []
    with pytest.raises(InvalidInput, match=r"jobs.yaml:2: loops.a.jobs\[1].from.games"):
        await fleet.define(text % "games")
    await fleet.elect(text % "games")
    (warning,) = (await fleet.applier.return_to_files(dry_run=False))["warnings"]
    assert warning.startswith("loops.a cannot be submitted: jobs[1].from.games: ") and "'games/games'" in warning


async def test_leader_that_cannot_read_the_definition_leads_without_its_file_and_keeps_the_schedules(fleet):
    await fleet.define(numbered(1))
    later = Applied(2, 0, None, "kinds: {play: {of_a_later_release: 1}}", {})
    fleet.apply(c.ChangeAccess(fleet.clock.now, changes_for(later, [], {}, replaced=None)))
    await fleet.elect(numbered(7))
    fleet.clock.advance(MINUTE)
    await fleet.turn()
    assert [job["command"] for job in fleet.finish_all()] == [["tick", "1"]]
    assert "of_a_later_release" in (await fleet.health())["message"]


async def test_leader_that_started_without_its_file_keeps_the_schedules_until_it_reads_one(fleet):
    await fleet.elect(numbered(1))
    await fleet.turn()
    await fleet.elect()
    fleet.dispatcher.definitions.from_file.is_placeholder = True
    await fleet.turn()
    assert await fleet.scheduler.rows()
    assert "was invalid when the node started" in (await fleet.health())["message"]
    assert await fleet.applier.read_file_again() == []
    assert not await fleet.scheduler.rows()


async def test_stored_definition_opens_although_its_aliases_exceed_the_limit_for_new_ones(fleet):
    text = f"x-a: &a {'x' * 100_000}\nx-b: [{'*a,' * 200}]\nkinds: {{stored: {{command: [a]}}}}\n"
    with pytest.raises(InvalidInput, match="by its anchors"):
        await fleet.define(text)
    fleet.apply(c.ChangeAccess(fleet.clock.now, changes_for(Applied(1, 0, None, text, {}), [], {}, replaced=None)))
    await fleet.elect(numbered(7))
    await fleet.dispatcher.definitions.refresh()
    assert "stored" in fleet.dispatcher.kinds.names
