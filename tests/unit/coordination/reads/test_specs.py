"""The submitted form of jobs of a kind, and what is hidden in it. tests/cluster/jobs/test_rerun.py covers the
fields."""

from __future__ import annotations

from typing import Any

from coordination.access.callers import CALLER, Caller, Role
from coordination.jobs.kinds import Kind, Kinds
from coordination.leader.submitting.submission import Submission
from coordination.reads.masking import masked_body
from coordination.reads.specs import SpecInQueue, body_of

TRAIN = {"command": ["train", "{lr}"], "params": {"lr": 1}, "priority": 70, "preemptible": False}


def again(body: dict[str, Any], then: dict[str, Any], now: dict[str, Any]) -> dict[str, Any]:
    """Submits a job of the kind `then`, and reads it when the kind is `now`."""
    submission = Submission(Kinds({"train": Kind(**then)}, {}), 0, batch=False)
    submission.add(body)
    return body_of(SpecInQueue(submission.finish()[0][0], None, {}), Kinds({"train": Kind(**now)}, {}))


def test_job_of_a_kind_has_only_its_own_values() -> None:
    body = {"kind": "train", "params": {"lr": 2}, "priority": 50, "preemptible": True}
    assert again(body, TRAIN, TRAIN) == body | {"on_hang": "resume"}


def test_job_keeps_its_command_and_defaults_when_its_kind_changes() -> None:
    found = again({"kind": "train"}, TRAIN, {**TRAIN, "command": ["other"], "priority": 10, "requires": {"gpus": 1}})
    assert found.pop("on_hang") == "resume"
    assert found == {"kind": "train", "command": ["train", "1"], "priority": 70, "requires": {"gpus": 0}}


def test_job_keeps_a_default_with_which_it_has_overridden_its_kind() -> None:
    kind = {**TRAIN, "requires": {"gpus": 1, "gpu_model": "a100", "memory_mb": 5}}
    first = again({"kind": "train", "requires": {"gpus": 0}}, kind, kind)
    assert first["requires"] == {"gpus": 0, "gpu_model": None, "memory_mb": 5}
    assert again(first, kind, kind) == first


def test_masked_body_names_what_it_hides() -> None:
    body = {"command": ["get", "https://a:b@host/"], "env": {"A": "1", "KEY": "2"}, "slurm": {"script": "x"}}
    shown, hidden = masked_body(body, "ada")
    assert hidden == ["command", "env.KEY", "slurm"] and "slurm" not in shown and ":b@" not in shown["command"][1]
    token = CALLER.set(Caller("bob", Role.MEMBER, "token"))
    assert "env.A" in masked_body(body, "ada")[1]
    CALLER.reset(token)
