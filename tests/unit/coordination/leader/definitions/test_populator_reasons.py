"""The populator says why it adds nothing, and one kind's problem stops no other."""

import pytest

from config.settings import ROOT
from coordination.daemon_types import DaemonState
from coordination.errors import InvalidInput
from coordination.reads.reader import QueueReader
from p2p.loops.queue_populator import QueuePopulatorLoop

EXAMPLE = "  example: {command: [p2p-python, -m, examples.learner.fleet], populate: {pending: 1}}\n"
SHIPPED = (ROOT / "config/jobs.yaml").read_text()
OWN = "  own: {command: [play], populate: {pending: 10}}\n"


async def test_only_the_kinds_of_the_example_need_its_packages(fleet):
    await fleet.elect(f"kinds:\n{EXAMPLE}", can_run_example=False)
    assert not fleet.populator.enabled
    health = await fleet.health()
    assert "extra `examples`" in health["message"] and not health["details"]["problems"]
    fleet.file.write_text(f"kinds:\n{EXAMPLE}{OWN}")
    assert await fleet.applier.read_file_again() == []
    assert fleet.populator.enabled and await fleet.turn() == 10
    health = await fleet.health()
    assert health["is_healthy"] and "extra `examples`" in health["details"]["kinds"]["example"]


async def test_shipped_loop_without_its_extra_submits_nothing_and_says_once_what_to_do(fleet, caplog):
    await fleet.elect(SHIPPED, can_run_example=False)
    loop = QueuePopulatorLoop(fleet.populator, 10)
    with caplog.at_level("INFO"):
        await loop.turn()
        await loop.turn()
    assert fleet.finish_all() == []
    assert caplog.text.count("run `scripts/setup examples`") == 1
    assert "run `scripts/setup examples`" in (await fleet.health())["message"]


async def test_shipped_file_is_applied_without_a_warning_and_starts_with_players(fleet):
    assert (await fleet.define(SHIPPED))["warnings"] == []
    assert await fleet.turn() == 12


async def test_total_of_selfplay_limits_the_players_of_the_shipped_loop(fleet):
    await fleet.elect(SHIPPED, totals={"selfplay": 3})
    assert await fleet.turn() == 3


@pytest.mark.parametrize(
    ("key", "reason"),
    [("inputs: [model]", "no files 'model'"), ("working_dir: game", "p2pctl jobs apply"), ("secrets: KEY", "KEY")],
)
async def test_kind_that_cannot_be_submitted_is_a_problem_and_the_others_continue(fleet, key, reason):
    await fleet.elect(f"kinds:\n  first: {{command: [x], {key}, populate: {{pending: 1}}}}\n{OWN}")
    assert await fleet.turn() == 10
    health = await fleet.health()
    assert not health["is_healthy"] and reason in health["details"]["kinds"]["first"]
    assert health["details"]["problems"] == [health["message"]]
    with pytest.raises(InvalidInput):
        await fleet.populator.populate()


async def test_kind_starts_when_its_model_is_published(fleet):
    await fleet.elect("kinds: {play: {command: [x], inputs: [model], populate: {pending: 1}}}")
    assert await fleet.turn() == 0
    fleet.publish("model", "1" * 64)
    assert await fleet.turn() == 1
    assert (await fleet.health())["is_healthy"]


async def test_populator_stays_healthy_while_a_kind_is_paused(fleet):
    await fleet.define(f"kinds:\n{OWN}")
    await fleet.turn()
    fleet.finish_all(ok=False)
    await fleet.turn()
    health = await fleet.health()
    assert (health["is_healthy"], health["message"]) == (True, "populating")
    (problem,) = health["details"]["problems"]
    assert problem.startswith("kind own: paused: 10 jobs in a row failed")


async def test_health_without_targets_does_not_read_the_queue(fleet, monkeypatch):
    await fleet.define(f"kinds:\n{OWN}")
    await fleet.turn()
    monkeypatch.delattr(QueueReader, "counts")
    assert (await fleet.populator.health(DaemonState.RUNNING, with_targets=False))["is_healthy"]


async def test_failing_kind_pauses_until_another_definition_is_applied(fleet):
    for program in ("broken", "still-broken"):
        await fleet.define(f"kinds:\n{OWN}".replace("play", program))
        assert await fleet.turn() == 10
        fleet.finish_all(ok=False)
        assert await fleet.turn() == 0
        assert "own: paused" in (await fleet.health())["details"]["problems"][0]


@pytest.mark.parametrize(
    ("enabled", "daemon", "reason"),
    [(False, DaemonState.RUNNING, "--no-populate"), (True, DaemonState.STOPPED, "its daemon is not running")],
)
async def test_each_kind_and_loop_has_a_reason_while_the_populator_does_not_run(fleet, enabled, daemon, reason):
    await fleet.elect(f"kinds:\n{OWN}  plain: {{command: [x]}}\nloops: {{a: {{jobs: [kind: own]}}}}", enabled=enabled)
    reasons = (await fleet.health(daemon))["details"]["kinds"]
    assert reason in reasons["own"] and reason in reasons["loops/a"]
    assert "has no `populate`" in reasons["plain"]
