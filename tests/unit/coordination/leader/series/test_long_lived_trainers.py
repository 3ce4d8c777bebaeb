"""A trainer that is a service keeps publishing, and leaves a model to return to, whatever happens while it runs."""

from coordination.queue import commands as c
from tests.unit.coordination.leader.series.conftest import root_of

TRAINER = """
kinds:
  play: {command: [%s], publish: games, keep: 2, populate: {pending: 1}}
  train:
    service: true
    command: [./train]
    inputs: {previous: net@latest}
    follow: {games: games@last2}
    outputs: [model]
    publish: net
    keep: 2
    populate: {pending: 1}
"""


async def started(fleet, text=TRAINER % "good"):
    await fleet.define(text)
    fleet.start(id := await fleet.next("train"))
    return id


def save(fleet, id, content):
    """Returns the new version, or 0."""
    saved = c.SavedPath(b"model", root_of(content), 1, 1, "", 1, content)
    (outcome,) = fleet.apply(c.PublishPaths(fleet.clock.now, id, fleet.reader.job(id)["attempt"], (saved,)))
    return outcome.version


def restart_if_due(fleet, id):
    """Returns whether it was due."""
    (instance,) = fleet.reader.service_instances()
    if is_due := bool(instance.newer or instance.withdrawn):
        fleet.apply(c.RestartService(fleet.clock.now, id, instance.attempt, "for the test"))
        fleet.start(id)
    return is_due


async def test_trainer_continues_from_its_own_version_that_was_restored(fleet):
    id = await started(fleet)
    assert [save(fleet, id, "first"), save(fleet, id, "second"), restart_if_due(fleet, id)] == [1, 2, False]
    fleet.roll_back("net", 1)
    assert restart_if_due(fleet, id)
    fleet.roll_back("net", 2)
    assert [restart_if_due(fleet, id), save(fleet, id, "third"), restart_if_due(fleet, id)] == [True, 3, False]


async def test_trainer_continues_after_its_newest_version_is_dropped_alone(fleet):
    id = await started(fleet)
    assert [save(fleet, id, "first"), save(fleet, id, "second")] == [1, 2]
    fleet.drop("net", 2, alone=True)
    assert [restart_if_due(fleet, id), save(fleet, id, "third")] == [True, 3]


async def test_trainer_that_reads_a_tag_continues_after_an_upload_without_it(fleet):
    fleet.put("net", "first", tags=("promoted",))
    id = await started(fleet, (TRAINER % "good").replace("net@latest", "net@promoted"))
    fleet.put("net", "second")
    assert [restart_if_due(fleet, id), save(fleet, id, "third"), restart_if_due(fleet, id)] == [True, 3, False]


async def test_last_model_before_a_deploy_stays_although_its_trainer_has_outlasted_that(fleet):
    id = await started(fleet)
    save(fleet, id, "good")
    await fleet.define(TRAINER % "bad", replace=True)
    fleet.run(await fleet.next("play"), "bad games")
    fleet.apply(c.MoveWindow(fleet.clock.now, id, 1, "games"))
    for generation in range(4):
        save(fleet, id, f"bad {generation}")
    await fleet.populate()
    assert fleet.versions("net") == [1, 4, 5]


async def test_trainer_that_was_cancelled_during_a_roll_back_publishes_after_a_retry(fleet):
    id = await started(fleet)
    assert [save(fleet, id, "first"), save(fleet, id, "second")] == [1, 2]
    fleet.apply(c.Cancel(fleet.clock.now, (id,), "by hand"))
    fleet.roll_back("net", 1)
    fleet.apply(c.Retry(fleet.clock.now, id))
    fleet.start(id)
    assert save(fleet, id, "third") == 3
