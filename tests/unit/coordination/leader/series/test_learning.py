"""Whether a fleet learns: the alert `not_learning`, the players' lag, and the runs of a summary."""

from datetime import UTC

import pytest

from coordination.alert_catalogue import as_alerts
from coordination.leader.monitoring import present_work, stagnation
from coordination.queue import commands as c
from coordination.queue.history.subjects import MOST_NAMES_OF_SERIES
from coordination.reads.summary import compute, names, screen
from tests.unit.coordination.history.recorded import history_of
from tests.unit.coordination.leader.series.test_recurring_work import delete_finished_jobs, next_run
from tests.unit.coordination.reads.test_summary import AS_OF

PLAY = """
kinds:
  play:
    command: [./play]
    params: {seed: 1}
    outputs: [games]
    publish: games
    keep: 1
    populate: {pending: 1}
"""
GATE = """
  gate:
    command: [./gate]
    inputs: {best: best@latest}
    outputs: [net]
    publish: best
    publish_if: {win_rate: 0.55}
    keep: 1
    populate: {after: {games: 1}}
"""
TRAIN = "kinds:\n  train: {command: [./train], outputs: [net], publish: first, keep: 9, populate: {pending: 1}}"


async def alerts(fleet):
    return as_alerts(stagnation.findings(await fleet.populator.stagnations()))


async def play(fleet, contents):
    for content in contents:
        fleet.run(await fleet.next("play"), content)


async def judge(fleet, jobs, content="net", **result):
    for _ in range(jobs):
        await play(fleet, [fleet.clock.now])
        fleet.run(await fleet.next("gate"), content, result=result)


async def train(fleet, *values):
    for value in values:
        fleet.run(await fleet.next("train"), fleet.clock.now, result={"accuracy": value})


def summary(fleet):
    kinds, history = fleet.dispatcher.kinds, history_of(fleet.state, fleet.clock.now)
    present = present_work.read(kinds, names.declared_roles(kinds), history, AS_OF, fleet.reader)
    return compute.summarize(history, present, history["since"])


def rows(fleet):
    return [" ".join(line.split()) for line in screen.render(summary(fleet), UTC, whole=False, how_to_see_all="")]


@pytest.fixture
async def recorded(fleet):
    fleet.apply(c.Observe(fleet.clock.now, (), (), None))
    return fleet


@pytest.mark.parametrize(
    ("outputs", "is_reported"),
    [
        ("aaaa", True),
        ("aabbccddee", True),
        ("aaa", False),
        ("aabcdeefghiijklmmnopqqrstu", False),
        ("aaaaaaaabcd", False),
    ],
)
async def test_players_that_keep_repeating_their_outputs_are_reported(fleet, outputs, is_reported):
    await fleet.define(PLAY)
    await play(fleet, outputs)
    delete_finished_jobs(fleet)
    await fleet.elect()
    assert ("populate.seed_param" in (await alerts(fleet)).get("not_learning:play", "")) == is_reported


async def test_series_that_take_turns_at_one_name_are_compared_with_themselves(fleet):
    await fleet.define(PLAY.replace("pending: 1", "pending: 1, vary: {seed: [1, 2]}"))
    await play(fleet, "ababa")
    assert list(await alerts(fleet)) == ["not_learning:play"]


@pytest.mark.parametrize(
    "changed",
    [
        "kinds: {}",
        PLAY.replace("publish: games", "publish: other"),
        PLAY.replace("pending: 1", "pending: 0"),
        PLAY.replace("pending: 1", "pending: 1, total: 4"),
    ],
)
async def test_alert_ends_when_the_work_is_removed_or_over(fleet, changed):
    await fleet.define(PLAY)
    await play(fleet, "aaaa")
    assert await alerts(fleet)
    await fleet.define(changed)
    assert await alerts(fleet) == {}


async def test_work_that_runs_by_the_clock_may_find_that_nothing_has_changed(fleet):
    nightly = "schedules: {report: {cron: '0 3 * * *', job: {command: [./report], outputs: [page], publish: report}}}"
    await fleet.define(PLAY.replace("pending: 1", "pending: 1, every_seconds: 0.5") + nightly)
    await play(fleet, "a" * 21)
    for _ in range(21):
        fleet.run(await next_run(fleet), "same")
    assert len(fleet.reader.streaks.verdicts()) == 2
    assert await alerts(fleet) == {}


async def test_schedule_may_keep_finding_nothing_to_publish(fleet):
    job = "{command: [./fetch], outputs: [data], publish: data, publish_if: has_outputs}"
    await fleet.define("kinds: {}\nschedules: {fetch: {cron: '0 3 * * *', job: JOB}}".replace("JOB", job))
    for _ in range(20):
        fleet.run(await next_run(fleet))
    assert fleet.reader.streaks.verdicts()
    assert await alerts(fleet) == {}


@pytest.mark.parametrize(
    ("more", "content", "is_reported"),
    [
        ("", "nothing found", False),
        ("publish_if: has_outputs,", None, False),
        ("publish_if: {score: 1},", "net", True),
        ("inputs: {previous: out@latest},", "net", True),
    ],
)
async def test_work_on_uploads_is_reported_only_if_it_should_improve(fleet, more, content, is_reported):
    kind = "command: [./scan], outputs: [out], publish: out, keep: 1, populate: {after: {uploads: 1}}"
    fleet.put("uploads", "first")
    await fleet.define(f"kinds: {{scan: {{{more} {kind}}}}}")
    for upload in range(21):
        fleet.put("uploads", upload)
        fleet.run(await fleet.next("scan"), content, result={"score": 0})
    assert bool(await alerts(fleet)) == is_reported


async def test_gate_is_reported_from_its_twentieth_rejection_until_a_promotion(fleet):
    await fleet.define(PLAY + GATE)
    await judge(fleet, 1, win_rate=0.52)
    await judge(fleet, 18, win_rate=0.4)
    assert await alerts(fleet) == {}
    await fleet.elect()
    await judge(fleet, 1, win_rate=0.45)
    expected = "20 jobs promoted nothing to best: win_rate was 0.4 to 0.52, and needs at least 0.55"
    assert expected in (await alerts(fleet))["not_learning:gate"]
    await judge(fleet, 1, win_rate=0.6)
    assert await alerts(fleet) == {}


async def test_gate_without_outputs_is_reported_until_its_players_are_over(fleet):
    gate = GATE.replace("{win_rate: 0.55}", "has_outputs")
    await fleet.define(PLAY + gate)
    await judge(fleet, 20, None)
    assert "has_outputs" in (await alerts(fleet))["not_learning:gate"]
    await fleet.define(PLAY.replace("pending: 1", "pending: 0") + gate)
    assert await alerts(fleet) == {}


async def test_triggered_job_may_pass_on_its_model_but_not_for_ever(fleet):
    await fleet.define(PLAY + GATE)
    await judge(fleet, 20, win_rate=0.6)
    assert await alerts(fleet) == {}
    await judge(fleet, 1, win_rate=0.6)
    assert "20 of its last 20 jobs repeated" in (await alerts(fleet))["not_learning:gate"]


async def test_lag_counts_the_versions_that_keep_has_deleted_but_not_withdrawn_ones(recorded):
    fleet = recorded
    fleet.put("best", 1)
    await fleet.define(PLAY + "    inputs: {best: best@latest}")
    await play(fleet, "a")
    assert "play 0 best@1" in rows(fleet)
    fleet.put("best", 2, 3)
    fleet.roll_back("best", 2)
    fleet.put("best", 4, 5, keep=1)
    assert "play 3 best@5" in rows(fleet)
    fleet.start(await fleet.next("play"))
    assert "play 0 to 3 best@5" in rows(fleet)


async def test_new_name_starts_a_run_that_precedes_the_retired_one(recorded):
    fleet = recorded
    await fleet.define(TRAIN)
    await train(fleet, 0.9)
    await fleet.define(TRAIN.replace("first", "second"))
    assert summary(fleet)["kinds"][0]["number"] is None
    await train(fleet, 0.1)
    shown = [(row.split(" accuracy ")[0], row.split()[-1]) for row in rows(fleet) if "accuracy" in row]
    labels = ("train 2", "second 1", "first (retired) 1", "second 1", "first (retired) 1")
    assert [value for _, value in shown] == ["0.1", "0.1", "0.9", "0.1", "0.9"]
    assert all(row.startswith(label) for (row, _), label in zip(shown, labels, strict=True))


async def test_names_that_change_with_each_job_are_one_run_in_bounded_space(recorded):
    fleet = recorded
    seeded = TRAIN.replace("pending: 1", "pending: 1, total: 12, seed_param: seed")
    await fleet.define(seeded.replace("first, keep: 9", "'net-{seed}', params: {seed: 1}"))
    await train(fleet, *[0.5] * 12)
    assert len(history_of(fleet.state, fleet.clock.now)["work"]) == MOST_NAMES_OF_SERIES + 1
    (kind,) = summary(fleet)["kinds"]
    assert (kind["completed"], kind["variants"], kind["number"]["last"]) == (12, [], 0.5)


async def test_withdrawn_versions_are_neither_current_nor_a_turning_point_until_they_are_restored(recorded):
    fleet = recorded
    await fleet.define(TRAIN)
    await train(fleet, 0.5, 0.6, 0.01)
    fleet.roll_back("first", 2)
    assert [row.partition("accuracy ")[2] for row in rows(fleet) if "accuracy" in row] == ["0.5 -> 0.6"] * 2
    fleet.roll_back("first", 3)
    assert summary(fleet)["names"][0]["number"]["last"] == summary(fleet)["kinds"][0]["number"]["last"] == 0.01
