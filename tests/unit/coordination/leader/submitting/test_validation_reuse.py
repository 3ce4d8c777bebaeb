"""Reusing the previous job's validation gives the same job, or the same error, as validating from scratch."""

from __future__ import annotations

from itertools import product
from random import Random
from typing import Any

import pytest

from config.json_text import LiteralFloat
from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.leader.submitting.submission import Submission

NOW = 1_700_000_000_000
KINDS = Kinds({})
VALUES: dict[str, list[Any]] = {
    "command": [["true"], ["echo", "ä"], ["a", "b\0"], [], ["x"] * 1_001, "true", ["n", 1], ["n", "1"], ["{x}"], None],
    "name": ["run 1", "run 2", "läuft", "", "a\nb", "x" * 201, 7, None],
    "requires": [
        {"cpus": 1},
        {"cpus": 1.0},
        {"cpus": True},
        {"cpus": "1"},
        {"labels": {"a": "1"}},
        {"labels": {"a": 1}},
    ],
    "priority": [1, 1.0, True, 101],
    "params": [{"x": 1}, {"x": True}, {"x": 1.0}, {"x": "1"}],
    "env": [{"A": "1"}, {"A": 1}, {"A": 1.5}, {"P2P_A": "1"}],
    "unique_key": ["k"],
    "array": ["1-3"],
    "cwd": ["/tmp", "tmp"],
}


def made(bodies: list[Any]) -> list[Any]:
    """Return the job or the validation error for each body."""
    submission, found = Submission(KINDS, NOW, batch=True), []
    for body in bodies:
        try:
            submission.add(body)
        except InvalidInput as error:
            found.append((error.field.partition(".")[2], error.detail))
        else:
            (*_, job), _ = submission.finish()
            found.append(job._replace(id=""))
    return found


def test_job_is_independent_of_the_previous_job_in_the_batch() -> None:
    dice = Random(4)
    for _ in range(150):
        names = dice.sample(sorted(VALUES), dice.choice([1, 2, 3]))
        some = {name: dice.choice(VALUES[name]) for name in {"command", *names}}
        bodies = [{**some, **{name: dice.choice(VALUES[name]) for name in dice.sample(names, 1)}} for _ in range(6)]
        assert made(bodies) == [made([body])[0] for body in bodies]


def test_notation_of_a_number_is_not_taken_from_the_previous_job() -> None:
    bodies = [
        {"command": ["true"], "env": {"A": number}}
        for number in (1.1, LiteralFloat("1.10"), LiteralFloat("1.100"), 1.1)
    ]
    assert made(bodies) == [made([body])[0] for body in bodies]


def one_by_one(requests: list[tuple[Any, dict[str, Any]]], *, follows: bool) -> list[Any]:
    found, precedent = [], None
    for n, (body, given) in enumerate(requests):
        submission = Submission(given["kinds"], NOW + 1_000 * n, batch=False, **given["more"])
        submission.follow(precedent if follows else None)
        try:
            submission.add(body)
            found.append(submission.finish()[0][0]._replace(id=""))
        except InvalidInput as error:
            found.append((error.field, error.detail))
        precedent = submission.precedent
    return found


def test_job_is_independent_of_the_previous_request() -> None:
    dice = Random(5)
    values = VALUES | {"not_before": ["+1h"], "depends_on": [["a"], ["#0"]], "requires": [{"node": "BOX"}, {"cpus": 2}]}
    slow = Kinds({}, {"RINGRIFT_COMMAND_TIMEOUT": "77"})
    choices = {"user": [None, "ann"], "env": [None, {"TRACEPARENT": "t"}], "nodes": [["box"], ["Box"]]}
    bodies = [{}, *({name: value} for name, some in values.items() for value in some)]
    for body, varies in product(bodies, [*choices, "kinds"]):
        requests = []
        for n in range(5):
            more = {name: dice.choice(some) if name == varies else some[0] for name, some in choices.items()}
            kinds = dice.choice([KINDS, slow]) if varies == "kinds" else KINDS
            requests.append(({**body, "command": ["play", str(n)]}, {"kinds": kinds, "more": more}))
        assert one_by_one(requests, follows=True) == one_by_one(requests, follows=False)


def test_a_loop_of_single_submits_is_validated_once(monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = (Submission(KINDS, NOW, batch=False) for _ in range(2))
    first.add({"command": ["play", "1"], "priority": 7})
    monkeypatch.setattr(JobSpec, "model_validate", None)
    second.follow(first.precedent)
    second.add({"command": ["play", "2"], "priority": 7})
    assert second.finish()[0][0].priority == 7


def test_similar_jobs_get_distinct_ids_and_specs() -> None:
    submission = Submission(KINDS, NOW, batch=True)
    for n in range(100):
        submission.add({"command": ["play", str(n)]})
    jobs, _ = submission.finish()
    assert len({job.id for job in jobs}) == len({job.spec for job in jobs}) == 100
