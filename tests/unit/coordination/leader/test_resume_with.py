"""The checks of `resume_with` at submission, and its placeholders."""

from __future__ import annotations

import json

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.grids import Template
from coordination.jobs.kinds import Kinds
from coordination.leader.submitting.submission import Submission

JOB = {"command": ["train"], "outputs": ["out"], "resume_with": "--resume out/last.pt"}


def submitted(*changes):
    submission = Submission(Kinds({}), 0, batch=False)
    for change in changes:
        submission.add(JOB | change)
    return submission


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"resume_with": "--resume ckpt/last.pt"}, "'ckpt/last.pt' is in no declared output.*a path in out"),
        ({"resume_with": "model=last.pt", "outputs": []}, "'last.pt' is in no declared output"),
        ({"resume_with": "--resume /last.pt"}, "give a path below"),
        ({"resume_with": "--resume out/../x"}, "in no declared output"),
        ({"resume_with": "--resume out/$RUN/last.pt"}, r"nothing fills in \$RUN"),
        ({"resume_with": "--resume out/{array_index}"}, "nothing fills in {array_index}"),
        ({"resume_with": "--resume 'out"}, "no closing quotation"),
        ({"command": ["env", "A=1", "bash", "-ec", "python train.py"]}, "would ignore the arguments"),
        ({"command": ["p2p-batch", "x"], "slurm": {"script": "#!/bin/bash\ntrain\n"}}, "would ignore the arguments"),
        ({"command": ["p2p-call", "python"]}, "a function takes no"),
        ({"folder": False, "outputs": []}, "has no snapshots"),
    ],
)
def test_arguments_that_could_never_apply_are_rejected(change, message):
    with pytest.raises(InvalidInput, match=message):
        submitted({}, change)


def test_second_path_outside_the_outputs_gives_a_warning():
    assert not submitted({"command": ["bash", "train.sh", "-c", "config"]}).warnings
    (warning,) = submitted({"resume_with": "--resume out/last.pt --ema ema/last.pt"}).warnings
    assert "'ema/last.pt' is in no declared output" in warning


def test_placeholders_are_filled_in_for_each_run():
    words = ["--resume", "out/{lr}/{n}-{array_index}"]
    (job,), _ = submitted({"grid": {"lr": ["a b", "c"]}, "params": {"n": 7}, "resume_with": words}).finish()
    assert json.loads(Template.of(job.spec).member(1))["resume_with"] == ["--resume", "out/a b/7-1"]
