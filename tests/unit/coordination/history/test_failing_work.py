"""Recurring work whose jobs fail is an incident long before it has an alert."""

import pytest

from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.fit import GpuOffer, Offer
from tests.unit.coordination.history.test_recording import PLAYERS, fleet
from tests.unit.coordination.leader.series.conftest import INFERENCE

__all__ = ["fleet"]

ERROR = "cat: openings.txt: No such file"
LOOP = "kinds: {}\nloops:\n  main: {on_failure: retry, jobs: [{command: [./play]}]}"
SCHEDULE = "kinds: {}\nschedules:\n  nightly: {cron: '0 3 * * *', job: {command: [./report]}}"


async def failing(fleet):
    await fleet.turn()
    await fleet.wait(2)
    return [row for row in fleet.history()["incidents"] if row["type"] == "failing"]


async def test_triggered_kind_fails_from_its_first_failure_until_it_succeeds(fleet):
    capacity = WorkerCapacity(*[Offer(node="w", cpus=1, gpus=(GpuOffer(uuid="a"),))] * 2, 8)
    fleet.dispatcher.placement.update_capacity(capacity)
    fleet.dispatcher.note_contact("w")
    await fleet.define(INFERENCE)
    fleet.put("uploads", "first")
    fleet.run(id := await fleet.next("infer"), ok=False, error=ERROR)
    failed_at = fleet.clock.now / 1000
    (incident,) = await failing(fleet)
    assert (incident["subject"], incident["started_at"]) == ("kind infer", failed_at)
    assert incident["cause"] == f"the last job failed: {ERROR} (job {id})"
    await fleet.recorder.flush()
    assert fleet.history()["capacity"]["total"]["idle_gpu_seconds"].keys() == {"no_jobs"}

    await fleet.elect()
    await fleet.define(INFERENCE.replace("./infer", "./fixed"))
    assert [row["ended_at"] for row in await failing(fleet)] == [None]
    fleet.run(await fleet.next("infer"))
    assert [bool(row["ended_at"]) for row in await failing(fleet)] == [True]


async def test_one_failure_among_many_jobs_is_no_incident_and_a_reached_total_ends_one(fleet):
    await fleet.define(PLAYERS.replace("pending: 10", "pending: 4, total: 4"))
    await fleet.populate()
    seen = []
    for id in fleet.ids("play"):
        fleet.run(id, ok=False, error=ERROR)
        seen.append([row["ended_at"] is None for row in await failing(fleet)])
    assert seen == [[], [], [True], [False]]


@pytest.mark.parametrize(("text", "subject"), [(LOOP, "loop main"), (SCHEDULE, "schedule nightly")])
async def test_loop_or_schedule_fails_until_it_is_removed(fleet, text, subject):
    await fleet.define(text)
    await fleet.turn()
    if due_ms := fleet.reader.next_schedule_ms():
        fleet.clock.advance(due_ms - fleet.clock.now)
        await fleet.turn()
    fleet.run(*fleet.ids("command"), ok=False, error=ERROR)
    assert [(row["subject"], ERROR in row["cause"]) for row in await failing(fleet)] == [(subject, True)]
    await fleet.define("kinds: {}")
    assert [bool(row["ended_at"]) for row in await failing(fleet)] == [True]
