"""A member's eight unchanged public trainers share one power cut, and continue on another host. test_lost_hosts.py
runs two. Each also resumes with the option that our warning suggests."""

from __future__ import annotations

import re
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest

from tests.lab import programs
from tests.lab.lab import eventually
from tests.lab.trainers.pace import STEPS_PER_SAVE
from tests.lab.training import MAX_SAVES_LOST, Training
from tests.support import advice
from tests.support.sources.documents import Page

pytestmark = [pytest.mark.campaign("trainers"), pytest.mark.usefixtures("mounts_on_every_host")]
each_trainer = pytest.mark.parametrize("name", [program.name for program in programs.PUBLIC])


def with_option(program, option):
    """The program with this text in place of its documented ``--resume-with``."""
    return replace(program, submit=re.sub("--resume-with '.*?'", lambda _: option, program.submit))


CONTROL = replace(with_option(programs.TRL, ""), name="control")


@pytest.fixture(scope="module")
def runs(shared_lab):
    """The jobs move from ``box-1`` to ``box-2``, where they have another user and another home directory."""
    lab, doomed, everything = shared_lab, shared_lab["box-1"], (*programs.PUBLIC, CONTROL)
    for program in everything:
        program.environment()  # before the first job starts, because an installation takes minutes
    lab.use(lab["box-3"])
    lab.laptop.run("p2pctl nodes cordon box-2")
    try:
        with closing(Training(lab, "trainers", everything, cuts=1, options="--not-node box-3")) as training:
            training.wait_for_saves(doomed)
            lab.laptop.run("p2pctl nodes uncordon box-2")
            training.cut_power(doomed)
            yield training.runs
    finally:
        lab.laptop.run("p2pctl nodes uncordon box-2")
        lab.revive()


def test_every_block_of_the_page_belongs_to_a_tested_trainer():
    """PyPI lacks timm's train.py, so tests/cluster/docs/test_docs_pages.py runs that command with a substitute."""
    with Page("docs/guides/trainers.md") as page:
        commands = [block.strip() for block in page.take("bash") if "last.pth.tar" not in block]
        assert commands == [program.submit for program in programs.PUBLIC]
        files = [text for program in programs.PUBLIC for text in program.files.values()]
        assert all(any(block in text for text in files) for block in page.take("yaml") + page.take("python"))


@each_trainer
def test_trainer_continues_from_its_checkpoint_and_keeps_its_best_value(shared_lab, runs, name):
    run, host = runs[name], shared_lab["box-2"]
    run.assert_resumed(host)
    run.wait_for_step(host, run.steps(host)[0] + 2 * STEPS_PER_SAVE)  # it has saved and reported a worse value
    assert run.best_value() == run.best_before_cut
    assert run.record()["warnings"] == []


def test_trl_without_the_option_gets_a_warning_and_its_earlier_files_can_be_fetched(shared_lab, runs):
    run = runs["control"]
    assert run.wait_for_step(shared_lab["box-2"]) == 0
    eventually(lambda: run.record()["warnings"])
    shown = " ".join(run.project.run(f"p2pctl job {run.id}").split())
    assert f"attempt {run.attempt} did not resume" in shown and "--resume-with" in shown

    run.finish()
    run.project.run(f"p2pctl fetch --attempt 1 {run.id} earlier")
    saved = [int(folder.name.partition("-")[2]) for folder in run.project.path("earlier").glob("attempt-1/out/*-*")]
    assert 0 <= (run.step_at_cut - max(saved)) // STEPS_PER_SAVE <= MAX_SAVES_LOST
    assert run.project.path(f"earlier/attempt-1/out/checkpoint-{max(saved)}/model.safetensors").stat().st_size


@each_trainer
def test_trainer_completes_without_a_warning_and_its_best_model_is_fetched(runs, name):
    runs[name].assert_outcome()


@contextmanager
def released(lab, name, program):
    """A job on ``box-2`` that was stopped after two saves, and queued again."""
    with closing(Training(lab, name, [replace(program, weights="")], cuts=0, options="--node box-2")) as training:
        (run,) = training.runs.values()
        run.wait_for_step(lab["box-2"], 2 * STEPS_PER_SAVE + 2)
        run.project.run(f"p2pctl jobs release {run.id}")
        run.step_at_cut, run.attempt = run.steps(lab["box-2"])[-1], run.attempt + 1
        yield run


@pytest.mark.parametrize("program", programs.PUBLIC, ids=lambda program: program.name)
def test_new_job_resumes_with_the_suggested_option(lab, program):
    """A trainer that resumes without an option gets no warning, and so no advice."""
    lab.revive()  # `runs` leaves a host off until the end of this file
    if (bare := with_option(program, "")) != program:
        with released(lab, "bare", bare) as run:
            assert run.wait_for_step(lab["box-2"]) == 0
            eventually(lambda: any("did not resume" in warning for warning in run.record()["warnings"]))
            program = with_option(program, advice.resume_with(run.project.run(f"p2pctl job {run.id}")))
    with released(lab, "advised", program) as run:
        run.assert_resumed(lab["box-2"])
        run.wait_for_step(lab["box-2"], run.steps(lab["box-2"])[0] + 2 * STEPS_PER_SAVE)
        assert run.record()["warnings"] == []
