"""The shipped kinds run the example's loop, and lend only their defaults to a job with its own command."""

import json

import pytest

from config.settings import ROOT
from coordination.jobs.kinds import Kinds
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
    assert (queued["series"]["key"], renamed["series"]["key"]) == ("hex5-training", "training")
    assert (queued["inputs"], queued["publish"]) == (renamed["inputs"], renamed["publish"])
