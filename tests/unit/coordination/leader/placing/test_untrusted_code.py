"""An attempt that may run code of an untrusted node, or an admin's rerun of a member's job, is confined."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from coordination.jobs.kinds import Kinds
from coordination.jobs.training_loops import TrainingLoop
from coordination.leader.auto_submit.training_loops import TrainingLoopRunner
from coordination.leader.files.holders import FilesReport
from coordination.leader.sources import awaited_files
from coordination.leader.term import rounds
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from p2p.access.sealed_values import KeySealer
from p2p.features.interactive.commands import reopening
from tests.unit.coordination.leader.placing.test_next_hosts import SPEC, SUSPECT
from tests.unit.coordination.leader.placing.test_trust import ABLE, UNABLE, team  # noqa: F401
from tests.unit.coordination.scheduling.virtual_cluster import box

GANG = {"nodes": 2, "requires": {"routes": "ignore"}}
FROM_RENTED = "it starts from files that derive from the untrusted node rented"


async def claim(team, *workers, features=ABLE):
    """Returns the job that the last of the workers gets."""
    team.claims.clear()
    for worker in workers:
        await team.join(worker, features)
    await team.settle()
    (job,) = team.sent[workers[-1]]
    return job


def tree(job):
    return Outputs(f"{job['number']:032x}{job['attempt']:032x}", 1, 1)


async def stop(team, job, *, saves="snapshot"):
    """Ends an attempt, and queues its job again."""
    now, key = team.clock.now, (job["id"], job["attempt"])
    worker = team.reader.job(job["id"])["worker"]
    if saves == "snapshot":
        saved = Snapshot(tree(job), tree(job), resumes=True).packed()
        team.apply(c.KeepSnapshots(now, (c.JobSnapshot(*key, now, (saved,)),)))
    elif saves == "checkpoint.json":
        team.apply(c.Begin(now, worker, (c.Began(*key, now, b"{}"),)))
    team.apply(c.Finish(now, (c.AttemptDone(*key, worker, False, None, None, None, True, 0, "preempted"),)))
    await team.settle()
    await team.dispatcher.begin_term()


async def finish(team, job, *, ok=True):
    worker, now = team.reader.job(job["id"])["worker"], team.clock.now
    done = c.AttemptDone(job["id"], job["attempt"], worker, ok, None, None, 0, False, now, "exit")
    team.apply(c.Finish(now, (done._replace(outputs=tree(job).packed()),)))
    await awaited_files.bind_ready(team.dispatcher, awaited_files.ready(team.reader))
    await team.settle()


def said(team, job):
    """The warnings about confinement, by code."""
    found = team.reader.job(job["id"])["warning_details"]
    return {warning["code"]: warning["message"] for warning in found if warning["code"].endswith("confined")}


@pytest.mark.parametrize("saves", ["snapshot", "checkpoint.json"])
async def test_descendants_of_an_untrusted_snapshot_are_confined_after_the_node_is_gone(team, saves):
    id = await team.send("ada")
    first = await claim(team, "rented")
    assert "confined" not in first
    await stop(team, first, saves=saves)
    await team.put("untrusted_node", "rented")
    for attempt in range(2, 6):  # more than a job keeps snapshots
        job = await claim(team, "own")
        assert job["confined"] and FROM_RENTED in job["confined_because"]
        assert f"attempt {attempt} is confined, because {FROM_RENTED}" in said(team, job)["confined"]
        adopted = (await team.dispatcher.attempts.describe([(id, attempt)]))[id, attempt]
        assert adopted["confined"] and adopted["confined_because"] == job["confined_because"]
        await stop(team, job, saves=saves)
    await finish(team, await claim(team, "own"), ok=False)
    team.apply(c.Retry(team.clock.now, id))
    assert (await claim(team, "own"))["confined"]


@pytest.mark.parametrize("saves", ["snapshot", "checkpoint.json"])
async def test_attempt_is_not_confined_if_the_untrusted_node_has_left_nothing(team, saves):
    await team.send("ada")
    await stop(team, await claim(team, "rented"), saves=None)
    for _ in range(2):
        job = await claim(team, "own")
        assert "confined" not in job and not said(team, job)
        await stop(team, job, saves=saves)


async def test_snapshot_from_before_the_untrusted_attempt_does_not_confine(team):
    await team.send("ada")
    await stop(team, await claim(team, "own"))
    await stop(team, await claim(team, "rented"), saves=None)
    assert "confined" not in await claim(team, "own")


async def test_attempts_that_were_claimed_without_origins_count_too(team, monkeypatch):
    await team.send("ada")
    command = rounds._command
    monkeypatch.setattr(rounds, "_command", lambda *given: replace(command(*given), origins=False))
    await stop(team, await claim(team, "rented"))
    for _ in range(2):
        await stop(team, await claim(team, "own"))
    monkeypatch.setattr(rounds, "_command", command)
    assert FROM_RENTED in (await claim(team, "own"))["confined_because"]


async def test_gang_with_one_untrusted_rank_is_confined_and_so_is_its_next_attempt(team):
    await team.send("ada", **GANG)
    job = await claim(team, "rented", "own")
    assert "its gang includes the untrusted node rented" in job["confined_because"]
    await stop(team, job)
    assert FROM_RENTED in (await claim(team, "own", "other"))["confined_because"]


@pytest.mark.parametrize(
    ("record", "features", "why_not"),
    [
        ({"enabled": False}, ABLE, "p2pctl cluster confinement on"),
        ({"enabled": True, "allowed": ["own"]}, UNABLE, "where it cannot be confined"),
    ],
    ids=["confinement is off", "allowed host"],
)
async def test_job_that_is_not_confined_starts_with_a_warning(team, record, features, why_not):
    await team.put("confinement", "members", **record)
    id = await team.send("ada")
    await stop(team, await claim(team, "rented"))
    job = await claim(team, "own", features=features)
    assert not {"confined", "confined_because"} & job.keys()
    (warning,) = said(team, job).values()
    assert all(part in warning for part in ("attempt 2 started unconfined on own", FROM_RENTED, why_not))
    assert not (await team.dispatcher.attempts.describe([(id, 2)]))[id, 2].get("confined")


async def test_member_job_stays_confined_and_loses_its_credential(team):
    await team.send("ann")
    await stop(team, await claim(team, "rented"))
    job = await claim(team, "own")
    assert job["confined"] and "confined_because" in job and "unconfined" not in said(team, job)


@pytest.mark.parametrize("worker", ["rented", "own"])
@pytest.mark.parametrize("array", [{}, {"array": "1"}], ids=["job", "array"])
async def test_outputs_pass_the_mark_along_a_pipeline(team, worker, array):
    source = await team.send("ada", **array)
    for _ in range(2):
        source = await team.send("ada", **{"from": {"model": source}}, **array)
    await finish(team, await claim(team, worker))
    for _ in range(2):
        job = await claim(team, "own")
        assert ("its input 'model' derives from" in job.get("confined_because", "")) == (worker == "rented")
        await finish(team, job)


@pytest.mark.parametrize("worker", ["rented", "own"])
async def test_published_version_keeps_the_mark_when_its_job_is_deleted(team, worker):
    source = await team.send("ada", publish="model")
    await team.send("ada", inputs=["model"], depends_on=[source])
    await finish(team, await claim(team, worker))
    waited = await claim(team, "own")
    await finish(team, waited)
    team.apply(c.Prune(team.clock.now, ("completed",), team.clock.now + 1, -1, 10))
    assert team.reader.job(source) is None
    await team.send("ada", inputs=["model"])
    for job in (waited, await claim(team, "own")):
        assert job.get("confined", False) == (worker == "rented")


@pytest.mark.parametrize("more", [{}, {"array": "1"}, {"unique_key": "key"}, {"cache": True}])
@pytest.mark.parametrize(("owner", "is_confined"), [("ann", True), ("gone", True), ("ada", False)])
async def test_admins_rerun_of_a_member_job_is_confined_and_so_is_its_rerun(team, owner, is_confined, more):
    await team.send(owner)
    job = await claim(team, "own")
    for user in ("ada", "a login"):
        await finish(team, job)
        await team.send(user, rerun_of=job["id"], **more)
        job = await claim(team, "own")
        assert job.get("confined", False) == is_confined
        assert (f"it reruns a job of the member {owner}" in said(team, job).get("confined", "")) == is_confined


async def test_admin_is_told_which_secrets_the_members_code_gets(team):
    await team.send("ada", rerun_of=await team.send("ann"), secrets=["V=KEY"])
    assert "may be confined" in team.response["warnings"][0]
    assert team.response["warnings"][1:] == ["the code of the member ann gets your secrets: KEY"]


async def test_admin_is_not_warned_about_the_members_own_credentials(team):
    team.dispatcher.sealer = AsyncMock(return_value=KeySealer("k", b"k" * 32, b"k" * 32))
    job = await team.send("ann", env={"API_KEY": "of ann"})
    for value, warnings in (
        ("of ann", []),
        ("of ada", ["the code of the member ann gets your secrets: (credentials)"]),
    ):
        await team.send("ada", rerun_of=job, env={"API_KEY": value})
        assert [line for line in team.response["warnings"] if "your secrets" in line] == warnings


async def test_job_can_ask_to_be_confined_while_confinement_is_off(team):
    await team.put("confinement", "members", enabled=False)
    await team.send(None, confine=True)
    job = await claim(team, "own")
    assert job["confined"] and team.reader.job(job["id"])["unconfined_on"] == []


async def test_next_host_prefetches_as_for_a_confined_job(team):
    await team.start("job", "lost", spec=SPEC | {"user": "ada", "untrusted_author": "ann"})
    team.offers = {"own": replace(box("own"), features=ABLE)}
    await team.reclaim()
    assert await team.pass_time(SUSPECT) == {"own": ["job"]}
    assert team.hints["own"][0].job["confined"]


async def test_array_shows_the_warning_of_a_member(team):
    array = await team.send("ada", rerun_of=await team.send("ann", requires={"cpus": 999}), array="1")
    await claim(team, "own")
    (warning,) = team.reader.array(array)["warnings"]
    assert warning.startswith(f"{array}.1: attempt 1 is confined, because it reruns a job of the member ann")


@pytest.mark.parametrize("worker", ["rented", "own"])
async def test_reused_step_passes_the_mark_to_what_it_publishes(team, worker):
    await team.send("ada", cache=True)
    first = await claim(team, worker)
    await finish(team, first)
    await team.dispatcher.file_queries.report_files(FilesReport("own", "life", 1, (tree(first).root,), whole=True))
    steps = [{"cache": True, "publish": "model"}, {"inputs": ["model"], "depends_on": ["#0"]}]
    steps = [{"command": ["true"], **step} for step in steps]
    assert (await team.dispatcher.submitter.submit(steps, batch=True, key="", digest="", user="ada"))["cached"][0]
    await awaited_files.bind_ready(team.dispatcher, awaited_files.ready(team.reader))
    assert (await claim(team, "own")).get("confined", False) == (worker == "rented")
    await team.send("ada", inputs=["model"])
    assert (await claim(team, "own")).get("confined", False) == (worker == "rented")


@pytest.mark.parametrize("worker", ["rented", "own"])
async def test_state_of_a_training_loop_passes_the_mark_to_the_next_iteration(team, worker):
    team.dispatcher.kinds = Kinds({}, {}, loops={"x": TrainingLoop.model_validate({"jobs": [{"command": ["learn"]}]})})
    loops = TrainingLoopRunner(team.dispatcher)
    await loops.turn()
    first = await claim(team, worker)
    await finish(team, first)
    await team.dispatcher.file_queries.report_files(FilesReport("own", "life", 1, (tree(first).root,), whole=True))
    assert await loops.turn() == 1
    assert (await claim(team, "own")).get("confined", False) == (worker == "rented")


async def test_admins_shell_in_a_copy_of_a_member_job_is_confined(team):
    await team.send("ann")
    await finish(team, original := await claim(team, "own"))
    body = reopening.shell_body({}, team.reader.job(original["id"]) | {"outputs": []})
    await team.send("ada", **body)
    assert (await claim(team, "own"))["confined"]


async def test_confined_attempt_does_not_hide_an_earlier_one_that_was_not(team):
    await team.put("confinement", "members", enabled=True, allowed=["unable"])
    await team.send("ada")
    await stop(team, await claim(team, "rented"))
    await stop(team, await claim(team, "unable", features=UNABLE))
    job = await claim(team, "own")
    assert "attempt 3 is confined" in said(team, job)["confined"]
    assert "attempt 2 started unconfined on unable" in said(team, job)["unconfined"]


async def test_confined_member_does_not_hide_one_that_was_not(team):
    await team.put("confinement", "members", enabled=True, allowed=["unable"])
    array = await team.send("ada", rerun_of=await team.send("ann", requires={"cpus": 999}), array="1-2%1")
    await finish(team, await claim(team, "own"))
    await claim(team, "unable", features=UNABLE)
    confined, unconfined = team.reader.array(array)["warnings"]
    assert confined.startswith(f"{array}.1: attempt 1 is confined")
    assert unconfined.startswith(f"{array}.2: attempt 1 started unconfined on unable")
