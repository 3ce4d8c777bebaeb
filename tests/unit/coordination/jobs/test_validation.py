"""`first_problem` reports the field and message of a validation error in terms of the user's input."""

from __future__ import annotations

from typing import Any

import pytest
from pydantic import ValidationError

from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Catalogue
from coordination.jobs.validation import first_problem, join


def problem(body: Any, model: Any = JobSpec, prefix: str = "") -> tuple[str, str]:
    with pytest.raises(ValidationError) as error:
        model.model_validate(body)
    return first_problem(error.value, model, prefix=prefix)


@pytest.mark.parametrize(
    ("steps", "text"),
    [
        ((), ""),
        (("a",), "a"),
        (("jobs", 3, "requires", "gpus"), "jobs[3].requires.gpus"),
        (("", "a"), "a"),
        (("jobs[2]", "a"), "jobs[2].a"),
        (("x" * 200,), "x" * 80),
    ],
)
def test_join(steps: tuple[str | int, ...], text: str) -> None:
    assert join(*steps) == text


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"command": ["a"], "env": {"str": []}}, "env.str"),
        ({"command": ["a"], "requires": {"labels": {"int": []}}}, "requires.labels.int"),
        ({"command": ["a"], "params": {"float": {}}}, "params.float"),
        ({"command": ["a"], "requires": 5}, "requires"),
        ({"command": ["a"], "requires": {"labels": {"a b": "x"}}}, "requires.labels.a b"),
        ({"command": ["a"], "timeout_seconds": "five"}, "timeout_seconds"),
    ],
)
def test_keys_named_like_types_are_still_keys(body: Any, field: str) -> None:
    assert problem(body)[0] == field


def test_unknown_field_comes_first_since_it_explains_the_others() -> None:
    assert problem({"comand": ["a"], "priority": 500}) == ("comand", "unknown key `comand`; did you mean `command`?")


def test_unknown_field_without_a_close_match_has_no_suggestion() -> None:
    assert problem({"command": ["a"], "zzzzzz": 1}) == ("zzzzzz", "unknown key `zzzzzz`")


def test_suggestion_comes_from_the_fields_of_the_nested_model() -> None:
    body = {"kinds": {"a": {"populate": {"pendin": 1, "pending": 1}}}}
    assert problem(body, Catalogue) == (
        "kinds.a.populate.pendin",
        "unknown key `pendin`; did you mean `pending`?",
    )


def test_missing_field_is_required() -> None:
    assert problem({}, Catalogue) == ("kinds", "is required")


def test_model_validator_error_names_its_field() -> None:
    assert problem({"command": ["a"], "cwd": "x"}, prefix="jobs[4]") == (
        "jobs[4].cwd",
        "must be an absolute path, or begin with ~/, the home of its node's user",
    )


def test_error_without_a_field_is_attributed_to_the_body() -> None:
    assert problem(5)[0] == "(body)"
    assert problem(5, prefix="jobs[1]")[0] == "jobs[1]"


@pytest.mark.parametrize(
    ("key", "field"),
    [
        ("cpus", "requires: {cpus: …}"),
        ("gpu", "requires: {gpus: …}"),
        ("memory", "requires: {memory_mb: …}"),
        ("gpu-memory", "requires: {gpu_memory_mb: …}"),
        ("node", "requires: {node: …}"),
        ("label", "requires: {labels: …}"),
        ("time_limit", "timeout_seconds"),
        ("no-retry-on", "no_retry_exit_codes"),
        ("grace", "grace_seconds"),
        ("best", "from: {PATH: {job: …, best: …}}"),
    ],
)
def test_name_of_a_flag_points_to_its_field(key: str, field: str) -> None:
    assert problem({"command": ["a"], key: 1}) == (key, f"unknown key `{key}`; did you mean `{field}`?")
