"""A job inherits the folder, the environment and the files of its kind."""

import pytest

from coordination.errors import InvalidInput
from coordination.reads.specs import body_of

CODE, OTHER = "a" * 64, "b" * 64
TRAIN = """
kinds:
  train:
    aliases: [learn]
    working_dir: game
    environment: requirements.txt
    command: [train]
    inputs: [model]
    outputs: [out]
    publish: model
"""


@pytest.fixture(autouse=True)
async def _defined(fleet):
    fleet.publish("model", "1" * 64)
    await fleet.define(TRAIN, game=CODE)


def program(job):
    inputs = {path: job_input["version"] for path, job_input in job["inputs"].items()}
    return job["working_dir"], job["environment"], inputs, job["output_paths"], job["publish"]


async def test_job_gets_the_program_of_its_kind_with_the_newest_model(fleet):
    assert program(await fleet.submit(kind="learn")) == (CODE, "requirements.txt", {"model": 1}, ["out"], "model")
    fleet.publish("model", "2" * 64)
    job = await fleet.submit(kind="train", inputs={"old": "model@1"}, publish=None)
    assert program(job) == (CODE, "requirements.txt", {"model": 2, "old": 1}, ["out"], None)


@pytest.mark.parametrize("own", [{"working_dir": OTHER}, {"cwd": "/home"}, {"cwd": "~/game"}])
async def test_job_with_its_own_code_does_not_publish_the_model_of_the_fleet(fleet, own):
    assert program(await fleet.submit(kind="train", **own)) == (own.get("working_dir"), None, {}, [], None)


async def test_job_with_its_own_command_does_not_publish_and_is_told(fleet):
    await fleet.define(TRAIN.replace("[out]", "['{game}.db']\n    params: {game: go}"))
    body = {"kind": "train", "command": ["try"]}
    assert program(await fleet.submit(**body)) == (CODE, "requirements.txt", {"model": 1}, ["go.db"], None)
    (warning,) = (await fleet.define(f"{TRAIN}loops: {{a: {{jobs: [{body}]}}}}", game=CODE))["warnings"]
    assert warning.startswith("loops.a.jobs[0].kind: the job has its own command") and "kind's publish" in warning


@pytest.mark.parametrize("earlier", [TRAIN, "kinds: {train: {command: [train]}}"])
async def test_rerun_keeps_the_program_of_its_original(fleet, earlier):
    await fleet.define(earlier)
    job = await fleet.submit(kind="train")
    await fleet.define(TRAIN.replace("[out]", "[other]"), game=OTHER)
    body = body_of(fleet.reader.stored.find(job["id"]), fleet.dispatcher.kinds)
    assert program(await fleet.submit(**body, rerun_of=job["id"])) == program(job)


@pytest.mark.parametrize("inputs", [7, ["https://example.org"], {"a": 7}])
async def test_invalid_inputs_of_a_job_are_named(fleet, inputs):
    with pytest.raises(InvalidInput, match="inputs"):
        await fleet.submit(kind="train", inputs=inputs)
