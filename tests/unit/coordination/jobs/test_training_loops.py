"""Training loops: the next step, the jobs of an iteration, and errors in jobs.yaml."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from config.settings import ROOT
from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds
from coordination.jobs.training_loops import TrainingLoop
from coordination.leader.auto_submit.iterations import (
    IterationStep,
    LastJob,
    LoopProgress,
    jobs_of,
    next_step,
    tags_of,
    weights_of,
)
from coordination.reads.files.names import NameVersion

A, B = "a" * 64, "b" * 64
JOB = {"command": ["train"]}


def loop(*jobs: dict[str, Any], until: dict[str, float] | None = None) -> TrainingLoop:
    return TrainingLoop.model_validate({"jobs": list(jobs) or [JOB], "until": until or {}})


def state(tags: str, *, version: int = 3, root: str = A) -> NameVersion:
    return NameVersion("loops/x", version, root, 5, 1, "loop", tags, 0, 0)


def last(state: str = "running", *, iteration: int = 3, root: str = A, result: Any = None) -> LastJob:
    return LastJob("j", state, f"loops/x/{iteration}/i", iteration, root, result)


@pytest.mark.parametrize(
    ("tags", "newest", "step"),
    [
        pytest.param(None, None, IterationStep.START, id="first iteration"),
        pytest.param(None, last(iteration=1, root=""), IterationStep.UNDER_WAY, id="first iteration is running"),
        pytest.param("iteration-2", last("completed", iteration=2, root=B), IterationStep.START, id="output is stored"),
        *[
            pytest.param("iteration-2", last(of), step, id=of)
            for of, step in {
                "waiting": IterationStep.UNDER_WAY,
                "pending": IterationStep.UNDER_WAY,
                "claimed": IterationStep.UNDER_WAY,
                "running": IterationStep.UNDER_WAY,
                "completed": IterationStep.KEEP,
                "failed": IterationStep.PAUSED,
                "cancelled": IterationStep.PAUSED,
            }.items()
        ],
        pytest.param(None, last(), IterationStep.START, id="the state was dropped"),
        pytest.param("iteration-2", last(root=B), IterationStep.START, id="another state was put in its place"),
        pytest.param("", None, IterationStep.START, id="a state from elsewhere"),
        pytest.param("iteration-9", last("completed", iteration=9), IterationStep.OVER, id="enough iterations"),
        pytest.param("iteration-5 accuracy-0.9", last("completed", iteration=5), IterationStep.OVER, id="good enough"),
        pytest.param(
            "iteration-5 accuracy-0.89", last("completed", iteration=5), IterationStep.START, id="not good enough"
        ),
        pytest.param(
            "iteration-5 done", last("completed", iteration=5), IterationStep.START, id="until was raised since"
        ),
    ],
)
def test_next_step_depends_on_the_state_and_the_last_job(
    tags: str | None, newest: LastJob | None, step: IterationStep
) -> None:
    made = loop(until={"iteration": 9, "accuracy": 0.9})
    assert next_step(made, LoopProgress.of(made, None if tags is None else state(tags)), newest) is step


def test_dropped_first_state_is_not_stored_again() -> None:
    assert next_step(loop(), LoopProgress(), last("completed", iteration=1, root=""), kept="j") is IterationStep.START


@pytest.mark.parametrize(
    ("result", "tags"),
    [
        ({"accuracy": 0.5, "other": 3}, ("iteration-3", "accuracy-0.5")),
        ({"accuracy": 0.95}, ("iteration-3", "accuracy-0.95", "done")),
        ({"accuracy": -1e20}, ("iteration-3", "accuracy--1e20")),
        ({"accuracy": 10**400}, ("iteration-3",)),
        ({"accuracy": True}, ("iteration-3",)),
        ({"accuracy": "high"}, ("iteration-3",)),
        ([1], ("iteration-3",)),
        (None, ("iteration-3",)),
    ],
)
def test_tags_record_the_progress(result: Any, tags: tuple[str, ...]) -> None:
    made = loop(until={"accuracy": 0.95})
    assert tags_of(made, last("completed", result=result)) == tags
    progress = LoopProgress.of(made, state(" ".join(tags)))
    assert (progress.iteration, progress.is_enough(made)) == (3, "done" in tags)


def test_metric_names_with_a_common_prefix_are_distinguished() -> None:
    made = loop(until={"loss": 9, "loss-of-value": 9})
    assert LoopProgress.of(made, state("loss-of-value-2 loss-1")).numbers == {"loss": 1.0, "loss-of-value": 2.0}


def test_iteration_jobs_get_the_state_input_and_the_iteration_number() -> None:
    play = {"command": ["play", "{iteration}"], "array": "1-4", "inputs": {"code": "code/mine"}}
    learn = {"command": ["learn"], "name": "after {iteration}", "depends_on": ["#0"], "env": {"N": "{iteration}"}}
    made = loop(play, learn)
    one, two = jobs_of("x", made, "loops/x/13/j", LoopProgress(7, A, 12, {}))
    assert one == {
        "name": "x 13", "command": ["play", "13"], "array": "1-4", "group": "loops/x",
        "unique_key": "loops/x/13/j/0", "inputs": {"code": "code/mine", "state": "loops/x@7"},
    }  # fmt: skip
    assert (two["name"], two["env"], two["depends_on"]) == ("after 13", {"N": "13"}, ["#0"])
    assert (two["unique_key"], two["inputs"]) == ("loops/x/13/j/last", {"state": "loops/x@7"})
    assert [job["inputs"] for job in jobs_of("x", made, "b", LoopProgress())] == [{"code": "code/mine"}, {}]


@pytest.mark.parametrize(
    ("reached", "weights"),
    [({}, {}), ({"a": 9}, {"a": 1}), ({"a": 3, "b": 3}, {"a": 1, "b": 1}), ({"a": 99, "b": 0}, {"a": 0.4, "b": 1.6})],
)
def test_loop_weights_average_one_and_favour_the_loop_that_is_behind(
    reached: dict[str, int], weights: dict[str, float]
) -> None:
    assert weights_of(reached) == pytest.approx(weights)


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("{x: {jobs: []}}", 2, "loops.x.jobs: "),
        ("{x: {until: {iteration: 3}}}", 2, "loops.x.jobs: is missing"),
        ("{x/y: {jobs: [{command: [a]}]}}", 2, "loops.x/y"),
        ("{x: {jobs: [{comand: [a]}]}}", 2, "did you mean `command`"),
        ("{x: {jobs: [{command: [a], group: g}]}}", 2, "loops.x.jobs: group cannot be given"),
        ("{x: {jobs: [{command: [a], unique_key: g}]}}", 2, "loops.x.jobs: unique_key cannot be given"),
        ("{x: {jobs: [{command: [a], not_before: 5}]}}", 2, "loops.x.jobs: not_before cannot be given"),
        ("{x: {jobs: [{command: [a], inputs: {state/a: b}}]}}", 2, "loops.x.jobs: no input can be at 'state'"),
        ("{x: {jobs: [{command: [a], outputs: state/a}]}}", 2, "loops.x.jobs: output 'state/a' is inside the input"),
        ("{x: {jobs: [{command: [a], array: 3}]}}", 2, "loops.x.jobs: the last one cannot be an array"),
        ("{x: {jobs: [{command: [a]}], until: {accuracy: high}}}", 2, "loops.x.until.accuracy: must be a number"),
    ],
)
def test_loop_error_names_the_line_and_field(tmp_path: Path, text: str, line: int, words: str) -> None:
    path = tmp_path / "jobs.yaml"
    path.write_text(f"kinds: {{}}\nloops: {text}\n")
    with pytest.raises(InvalidInput) as told:
        Kinds.load(path, {})
    assert str(told.value).startswith(f"{path}:{line}: ")
    assert words in str(told.value)


def test_a_file_without_loops_has_none() -> None:
    assert Kinds.load(ROOT / "config/jobs.yaml", {}).loops == {}
