"""The shipped kinds run the example's loop, and lend only their defaults to a job with its own command."""

import json

import pytest

from config.settings import ROOT
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.leader.monitoring import recurring_facts, recurring_work
from coordination.leader.submitting.flows import flow_of_job
from coordination.leader.submitting.submission import Submission

SHIPPED = (ROOT / "config/jobs.yaml").read_text()
TEMPLATES = """
kinds:
  selfplay: {priority: 75, timeout_seconds: 7200, requires: {cpus: 1, memory_mb: 256}, prefer: gpus}
  training: {priority: 100, timeout_seconds: 86400, requires: {cpus: 1, memory_mb: 2048}, prefer: memory,
             grace_seconds: 120, preemptible: false}
  evaluation: {priority: 85, timeout_seconds: 3600, requires: {cpus: 1, memory_mb: 256}, aliases: [gauntlet]}
  tournament: {priority: 80, timeout_seconds: 3600, requires: {cpus: 1, memory_mb: 256}}
"""


def submitted(text, body):
    submission = Submission(Kinds.parse(text), 0, batch=False)
    submission.add(body)
    ((job,), _) = submission.finish()
    return job._replace(id="", spec=json.loads(job.spec)), list(submission.warnings)


@pytest.mark.parametrize("kind", ["selfplay", "training", "evaluation", "gauntlet", "tournament"])
@pytest.mark.parametrize(
    "own",
    [
        {"command": ["mine"]},
        {"command": ["mine"], "cwd": "/home"},
        {"command": ["mine"], "working_dir": "a" * 64},
        {"command": ["mine"], "outputs": ["model"], "publish": "mine"},
        {"image": "mine", "image_mode": "docker"},
    ],
)
def test_job_with_its_own_command_gets_only_the_defaults_and_no_warning(kind, own):
    job, warnings = submitted(SHIPPED, {"kind": kind, **own})
    assert (job, warnings) == (submitted(TEMPLATES, {"kind": kind, **own})[0], [])


async def test_kind_that_runs_another_program_passes_its_files_to_a_job_with_its_own_command(fleet):
    await fleet.define(SHIPPED.replace("examples.learner.fleet", "my.learner"))
    job = await fleet.submit(kind="training", command=["mine"])
    assert (job["inputs"].keys(), job["output_paths"], job["publish"]) == ({"games", "previous"}, ["network.npz"], None)


async def test_job_for_another_game_leaves_the_names_of_the_loop_alone(fleet):
    await fleet.elect(SHIPPED)
    job = await fleet.submit(kind="selfplay", params={"game": "connect_four"})
    assert (job["inputs"]["best"]["name"], job["publish"]) == ("connect_four-best", "connect_four-games")


async def test_renamed_kinds_continue_from_the_published_versions(fleet):
    await fleet.elect(SHIPPED.replace("\n  training:", "\n  hex5-training:"), totals={"selfplay": 0})
    fleet.publish("hex5-games", "1" * 64)
    fleet.publish("hex5-games", "2" * 64)
    assert await fleet.turn() == 1
    await fleet.elect(SHIPPED, totals={"selfplay": 0})
    assert await fleet.turn() == 1
    queued, renamed = fleet.finish_all()
    assert (queued["series"]["key"], renamed["series"]["key"]) == ("hex5-training game=hex5", "training game=hex5")
    assert (queued["inputs"], queued["publish"]) == (renamed["inputs"], renamed["publish"])


async def test_jobs_with_their_own_command_do_not_hold_back_the_players(fleet):
    await fleet.elect(SHIPPED)
    await fleet.submit(kind="selfplay", command=["mine"])
    assert (await fleet.turn(), await fleet.turn()) == (12, 0)


async def test_scheduled_job_with_its_own_command_is_in_no_series_so_that_keep_spares_it(fleet):
    schedule = "schedules: {mine: {cron: '* * * * *', job: {kind: evaluation, command: [mine]}}}"
    assert (await fleet.define(SHIPPED + schedule))["warnings"] == []
    fleet.clock.now += 60_000
    await fleet.turn()
    (spec,) = (spec for spec in fleet.finish_all() if spec["command"] == ["mine"])
    assert spec["recurring"] and "series" not in spec


async def test_keep_of_the_example_spares_what_users_scheduled_while_its_kinds_were_templates(fleet):
    await fleet.elect(TEMPLATES + "schedules: {mine: {cron: '* * * * *', job: {kind: training, command: [mine]}}}")
    await fleet.turn()
    for _ in range(12):
        fleet.clock.now += 60_000
        await fleet.turn()
        assert [spec["series"]["key"] for spec in fleet.finish_all()] == ["training"]
    await fleet.elect(SHIPPED, enabled=False)
    await fleet.dispatcher.trimmer.run(at_once=True)
    assert fleet.state._db.execute("SELECT count(*) FROM jobs").fetchall() == [(12,)]


def test_flow_of_a_job_with_its_own_command_reads_nothing():
    flow = flow_of_job((), JobSpec(kind="training", command=["mine"]), Kinds.parse(SHIPPED))
    assert (flow.readings, flow.publishes) == ((), "")


def test_rerun_of_a_job_with_its_own_command_gets_no_warning_about_the_names_of_the_loop():
    body = {"kind": "training", "command": ["mine"], "outputs": ["model"], "publish": "mine", "rerun_of": "1" * 21}
    assert submitted(SHIPPED, body)[1] == []


async def test_failed_jobs_with_their_own_commands_raise_no_alert_about_the_kind(fleet):
    await fleet.elect(SHIPPED, enabled=False)
    await fleet.dispatcher.declare_work()
    for number in range(recurring_work.JOBS_IN_A_ROW):
        await fleet.submit(kind="training", command=[f"mine-{number}"])
    fleet.finish_all(ok=False)
    facts = recurring_facts.read(fleet.dispatcher.kinds, fleet.clock.now, fleet.reader, populates=False)
    assert recurring_work.check(facts) == []
