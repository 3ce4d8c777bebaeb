"""The history of definitions, and returning to one."""

import json
import random

import pytest

from coordination.errors import InvalidInput, OutcomeUnknown, Refused
from coordination.jobs.kinds import Kinds
from coordination.leader.definitions import past_definitions
from coordination.queue import commands as c
from tests.support.seeds import seeds

WITH_CODE = "kinds: {play: {working_dir: game, command: [play]}}"


def root(number):
    return f"{number:04x}" * 16


async def listed(fleet):
    definitions = fleet.dispatcher.definitions
    return past_definitions.listed(await definitions.versions(), definitions.applied)["versions"]


@seeds(1, in_campaign=3)
async def test_last_ten_versions_keep_their_code_and_no_number_is_used_twice(fleet, seed):
    dice = random.Random(seed)
    codes, in_force = [], None  # the code of each version, oldest first
    for step in range(1, 45):
        match dice.choice(["apply", "apply", "revert", "reset", "elect"]):
            case "apply":
                codes.append(in_force := root(step))
                assert (await fleet.define(WITH_CODE, game=in_force))["version"] == len(codes)
            case "revert" if codes:
                version = dice.randint(max(len(codes) - 9, 1), len(codes))
                if codes[version - 1] != in_force:
                    codes.append(in_force := codes[version - 1])
                assert (await fleet.revert(version))["version"] == len(codes)
            case "reset":
                await fleet.applier.return_to_files(dry_run=False)
                in_force = None
            case "elect":
                await fleet.elect()
        expected = [(version, bool(in_force) and version == len(codes)) for version in range(len(codes), 0, -1)]
        assert [(found["version"], found["in_force"]) for found in await listed(fleet)] == expected[:10]
        assert fleet.reader.files.needed(codes) == set(codes[-10:])
        if in_force:
            job = await fleet.submit(kind="play")
            assert (job["working_dir"], job["definition_version"]) == (in_force, len(codes))
            fleet.finish_all()
            fleet.apply(c.Prune(fleet.clock.now, ("completed",), 1 << 60, -1, 10))


async def test_version_lists_its_changes_up_to_a_limit(fleet):
    folders = {root(1): {"play": 1, "old": 1, "same": 1}, root(2): {"play": 2, "new": 1, "same": 1}}
    folders[root(3)] = folders[root(2)] | dict.fromkeys(map(str, range(5_000)), 1)

    async def list_files(root):
        return folders.get(root)

    for number in (1, 2, 3, 4):
        kinds = Kinds.parse(WITH_CODE).with_folders({"game": {"working_dir": root(number)}})
        plan = await fleet.applier.apply(kinds, dry_run=False, list_files=list_files)
    assert plan["warnings"] == ["the changed files of game are unknown, because no node has listed them"]
    _, large, second, first = await listed(fleet)
    assert first["changes"] == [{"action": "add", "path": "kinds.play"}]
    assert [tuple(change.values()) for change in second["changed_files"]] == [
        ("add", "game/new"),
        ("remove", "game/old"),
        ("change", "game/play"),
    ]
    assert large["unlisted_changes"] == 5_000 - len(large["changed_files"]) > 0


async def test_rejected_applies_and_returns_that_change_nothing_push_no_version_out(fleet):
    for number in (1, 2, 1):
        await fleet.define(WITH_CODE, game=root(number))
    for _ in range(10):
        with pytest.raises(InvalidInput):
            await fleet.define("kinds: {play: {populate: {pending: 1}}}")
        plan = await fleet.revert(1)
        assert (plan["version"], plan["changes"]) == (3, [])
    assert [found["version"] for found in await listed(fleet)] == [3, 2, 1]


async def test_dry_run_of_a_return_changes_nothing(fleet):
    for number in (1, 2):
        await fleet.define(WITH_CODE, game=root(number))
    index = fleet.state.applied_index
    plan = await fleet.revert(1, dry_run=True)
    assert (plan["version"], len(plan["changes"]), fleet.state.applied_index) == (2, 1, index)


async def test_return_to_the_oldest_version_can_be_repeated_but_earlier_ones_are_gone(fleet):
    for number in range(1, 12):
        await fleet.define(f"kinds: {{play: {{params: {{n: {number}}}}}}}")
    assert [(await fleet.revert(2))["version"] for _ in range(2)] == [12, 12]
    with pytest.raises(Refused, match=r"no version 1 among the last 10: 3, 4, .*, 12"):
        await fleet.revert(1)


async def test_new_leader_finishes_a_return_once_and_a_late_repetition_undoes_no_later_apply(fleet):
    text = "kinds: {play: {command: [%s], populate: {pending: 3}}}"
    for command in ("good", "bad"):
        await fleet.define(text % command)
    await fleet.turn()
    propose = fleet.dispatcher.propose

    async def fail_after_storing(command):
        if isinstance(command, c.Withdraw):
            raise Refused(503, "not the leader")
        return await propose(command)

    fleet.dispatcher.propose = fail_after_storing
    with pytest.raises(OutcomeUnknown):
        await fleet.revert(1, key="k")
    for _ in range(2):
        await fleet.elect()
        plan = await fleet.revert(1, key="k")
        assert (plan["version"], len(plan["changes"]), plan["replaced"]) == (3, 1, 3)
        await fleet.turn()

    await fleet.define(text % "better")
    assert "no longer in force" in (await fleet.revert(1, key="k"))["warnings"][0]
    assert (await fleet.submit(kind="play"))["command"] == ["better"]
    with pytest.raises(Refused, match="different request"):
        await fleet.revert(2, key="k")


async def test_only_jobs_that_come_from_the_definition_name_its_version(fleet):
    await fleet.define(
        "kinds: {play: {command: [play]}}\nloops: {main: {jobs: [command: [loop]]}}\n"
        "schedules: {tick: {cron: '* * * * *', job: {command: [tick]}}}"
    )
    fleet.clock.advance(60_000)
    await fleet.turn()
    await fleet.submit(command=["own"])
    await fleet.submit(kind="play")
    versions = {job["command"][0]: job.get("definition_version") for job in fleet.finish_all()}
    assert versions == {"tick": 1, "loop": 1, "own": None, "play": 1}
    await fleet.submit(kind="play", array="1-2")
    assert fleet.reader.array(fleet.state._db.execute("SELECT id FROM arrays").get)["definition_version"] == 1


async def test_number_that_was_stored_twice_means_its_definition(fleet):
    for number in (1, 2, 3):
        await fleet.define(WITH_CODE, game=root(number))
    await fleet.applier.return_to_files(dry_run=False)
    body = json.dumps({"version": 1, "at_ms": 0, "user": None, "text": "kinds: {older: {}}", "folders": {}})
    fleet.apply(c.ChangeAccess(fleet.clock.now, (c.AccessChange("definition", "jobs", body, ""),)))
    assert (await fleet.revert(3))["version"] == 4
    assert "older" in (await fleet.applier.stored(1)).by_name
