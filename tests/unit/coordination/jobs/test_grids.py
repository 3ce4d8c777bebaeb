"""Grids from the submitted body to the records of their members."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.grids import Grid
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.values.grid_syntax import normalize
from coordination.leader.submitting.submission import Submission
from coordination.queue import commands as c
from coordination.reads.masking import masked
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import T0, Queue

KINDS = Kinds({"play": Kind.model_validate({"command": ["play", "{game}", "{n}"], "params": {"game": "go"}})}, {})


def job_of(**body: Any) -> c.NewJob:
    submission = Submission(KINDS, T0, batch=False)
    submission.add(body)
    return submission.finish()[0][0]


class Grids:
    def __init__(self, path: str) -> None:
        self.queue, self.reader = Queue(path), QueueReader(path)

    def submit(self, **body: Any) -> dict[str, Any]:
        self.queue.submit(job := job_of(**body))
        return self.reader.array(job.id)

    def members(self, **body: Any) -> list[dict[str, Any]]:
        array = self.submit(**body)
        return [self.reader.job(f"{array['id']}.{index + 1}") for index in range(array["count"])]


@pytest.fixture
def grids(tmp_path: Path) -> Iterator[Grids]:
    made = Grids(str(tmp_path / "state.db"))
    yield made
    made.reader.close()
    made.queue.state.close()


def rows(grid: Any, samples: int | None = None, seed: int | None = None) -> list[dict[str, str]]:
    made = Grid(normalize(grid), samples, seed)
    return [made.row(index + 1) for index in range(made.size)]


def test_members_have_their_values_in_command_params_name_env_and_outputs(grids: Grids) -> None:
    first, second, *rest = grids.members(
        command=["train", "--lr={lr}", "{bs}", "{array_index}", "{tag}", "{other}"],
        grid={"lr": "1e-3,1e-2", "bs": [32, 64]},
        params={"tag": "t{array_index}"},
        env={"LR": "{lr}"},
        outputs=["runs/{lr}-{bs}"],
        cwd="/shared",
    )
    assert second["command"] == ["train", "--lr=1e-3", "64", "2", "t2", "{other}"]
    assert second["params"] == {"tag": "t2", "lr": "1e-3", "bs": "64"}
    assert (second["env"], second["output_paths"]) == ({"LR": "1e-3"}, ["runs/1e-3-64"])
    assert [member["name"] for member in (first, *rest)] == ["lr=1e-3 bs=32", "lr=1e-2 bs=32", "lr=1e-2 bs=64"]
    assert not any(b'"grid"' in cell for row in grids.queue.rows("jobs") for cell in row if isinstance(cell, bytes))


def test_values_are_never_substituted_again(grids: Grids) -> None:
    values = ["{b}", "{p}", "{array_index}", '"},"x":"', "a,b", "\\1\\u007b", "é\n"]
    members = grids.members(command=["x", "{a}", "{b}", "{p}"], grid={"a": values, "b": ["{a}"]}, params={"p": "{a}"})
    assert [member["command"] for member in members] == [["x", value, "{a}", "{a}"] for value in values]
    assert all(member["name"].isprintable() for member in members)


@pytest.mark.parametrize(("name", "first"), [("tune", "tune n=5"), ("run {n}/{array_index}", "run 5/1")])
def test_given_name_is_a_prefix_unless_it_uses_the_grid(grids: Grids, name: str, first: str) -> None:
    assert grids.members(command=["x", "{n}"], grid={"n": [5]}, name=name)[0]["name"] == first


def test_grid_fills_the_command_of_a_kind(grids: Grids) -> None:
    members = grids.members(kind="play", grid=[{"n": 1}, {"n": 2}])
    assert [member["command"] for member in members] == [["play", "go", "1"], ["play", "go", "2"]]


def test_column_that_is_not_a_param_of_the_kind_is_a_label(grids: Grids) -> None:
    (member,) = grids.members(kind="play", grid=[{"n": 1, "notes": "x"}])
    assert (member["command"], member["name"], member["params"]["notes"]) == (["play", "go", "1"], "n=1", "x")


def test_limit_holds_back_members_which_already_have_their_names(grids: Grids) -> None:
    array = grids.submit(command=["x", "{n}"], grid={"n": [5, 6, 7]}, at_once=2)
    assert (array["made"], array["at_once"], array["grid"]) == (2, 2, {"n": ["5", "6", "7"]})
    assert grids.reader.member_to_come(f"{array['id']}.3")["name"] == "n=7"


def test_chosen_seed_is_recorded_and_repeats_the_runs(grids: Grids) -> None:
    body = {"command": ["x", "{n}"], "grid": {"n": "uniform(0,1)"}, "samples": 3}
    drawn = grids.members(**body)
    seed = grids.reader.array(drawn[0]["array"]["id"])["seed"]
    assert [member["params"] for member in grids.members(**body, seed=seed)] == [member["params"] for member in drawn]


def test_password_in_a_value_is_masked(grids: Grids) -> None:
    (member,) = grids.members(command=["x", "{url}"], grid={"url": ["https://me:hunter2@example.org/"]})
    assert "hunter2" not in str([masked(member), masked(grids.reader.array(member["array"]["id"]))])


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("1e-3, 007,1.10,no", ["1e-3", "007", "1.10", "no"]),
        ('"64,64",64\\,32,""', ["64,64", "64,32", ""]),
        ('[1,2],{"a":1,"b":2},f(x,y)', ["[1,2]", '{"a":1,"b":2}', "f(x,y)"]),
        ('"a ""b""",it\'s,5",:)', ['a "b"', "it's", '5"', ":)"]),
        ("choice(a,b)", ["a", "b"]),
        ('"uniform(0,1)"', ["uniform(0,1)"]),
    ],
)
def test_text_is_split_into_values(text: str, values: list[str]) -> None:
    assert normalize({"a": text}) == {"a": values} == normalize({"a": values})


def test_samples_of_a_seed_never_change() -> None:
    """Voters of different releases derive these values, and users rely on their seeds."""
    grid = {"lr": "loguniform(1e-5,1e-2)", "p": "uniform(0.99,0.999)", "n": "randint(1,8)", "o": "a,b"}
    assert [" ".join(row.values()) for row in rows(grid, 2, 7)] == ["0.00079759 0.996788 5 a", "0.0087875 0.992198 2 b"]
    assert [" ".join(row.values()) for row in rows({"n": "randint(1,100)", "o": "a,b"}, 3, 7)] == [
        "94 a",
        "22 a",
        "33 a",
    ]


def test_samples_follow_their_distributions() -> None:
    drawn = rows({"u": "uniform(-1,3)", "l": "loguniform(1e-4,1)", "n": "randint(1,4)"}, 1_000, 1)
    quarters = {"u": lambda x: x + 1, "l": lambda x: math.log10(x) + 4, "n": lambda x: x - 1}
    for name, quarter in quarters.items():
        found = [min(math.floor(quarter(float(row[name]))), 3) for row in drawn]
        assert all(200 < found.count(n) < 300 for n in range(4)), name


@pytest.mark.parametrize("size", [1, 2, 7, 16])
def test_finite_grid_is_sampled_without_replacement(size: int) -> None:
    grid = {"a": list(range(size)), "b": "randint(0,2)"}
    drawn = rows(grid, size * 3, 5)
    assert sorted((int(row["a"]), int(row["b"])) for row in drawn) == [*itertools.product(range(size), range(3))]
    assert rows(grid, size, 5) == drawn[:size]


HUGE = {f"n{n}": list(range(100)) for n in range(50)}


def test_huge_product_can_be_sampled() -> None:
    assert len({row["n0"] for row in rows(HUGE, 5, 1)}) > 1


@pytest.mark.parametrize(
    ("body", "field", "words"),
    [
        ({"grid": {}}, "grid", "is empty"),
        ({"grid": {"a": []}}, "grid", "a: has no values"),
        ({"grid": {"a": "1,2,"}}, "grid", "empty value"),
        ({"grid": {"a": "1,2,1"}}, "grid", "'1' is given twice"),
        ({"grid": {"a": [None]}}, "grid", "in quotes"),
        ({"grid": {"a": ["\0"]}}, "grid", "NUL"),
        ({"grid": {"a": "[1,2"}}, "grid", "unclosed bracket"),
        ({"grid": {"a b": [1]}}, "grid", "is not a name"),
        ({"grid": {"a": [1], "b": [1]}}, "grid", "nothing uses b"),
        ({"grid": [{"b": 1, "c": 1}]}, "grid", "nothing uses b, c; put {b}"),
        ({"grid": {"a": [1]}, "params": {"a": 1}}, "grid", "also a param"),
        ({"grid": {"a": [1]}, "array": "1-2"}, "grid", "cannot be combined"),
        ({"grid": [{"a": 1}, {"a": "1"}]}, "grid", "rows 1 and 2 are the same"),
        ({"grid": [{"a": 1}, {"a": 2, "b": 1}]}, "grid", "only one of rows 1 and 2 has b"),
        ({"grid": HUGE}, "grid", "the limit is 100,000"),
        ({"grid": {"a": "uniform(0,1)"}}, "grid", "--samples"),
        ({"grid": {"a": "normal(0,1)"}, "samples": 1}, "grid", "is not a range"),
        ({"grid": {"a": "loguniform(0,1)"}, "samples": 1}, "grid", "above 0"),
        ({"grid": {"a": "uniform(1,0)"}, "samples": 1}, "grid", "must be less"),
        ({"grid": {"a": "randint(0,1.5)"}, "samples": 1}, "grid", "whole numbers"),
        ({"grid": {"a": "0,uniform(0,1)"}, "samples": 1}, "grid", "one of several"),
        ({"grid": {"a": "uniform(0", "1)": None}, "samples": 1}, "grid", "quote a range"),
        ({"grid": {"a": ["uniform(0", "1)"]}, "samples": 1}, "grid", "without [ ]"),
        ({"grid": {"a": [1, 2]}, "samples": 3}, "samples", "only 2 combinations"),
        ({"grid": {"a": [1, 2]}, "seed": 3}, "seed", "not passed to the program"),
        ({"samples": 3}, "samples", "there is none"),
        ({"at_once": 3}, "at_once", "there is none"),
        ({"grid": {"a": ["x", "../y"]}, "outputs": "o/{a}"}, "grid", "cannot be part of a path"),
        ({"grid": {"a": ["xyz", ".."]}, "cwd": "{a}", "working_dir": "a" * 64}, "grid", "cannot be part of a path"),
        ({"grid": {"a": ["long", "in"]}, "outputs": "{a}", "inputs": ["in"]}, "outputs", "is the input"),
        ({"grid": {"a": [1]}, "outputs": "{b}"}, "outputs", "not a param"),
        ({"grid": {"a": [1, 2], "b": [1, 2]}, "outputs": "{b}", "cwd": "/shared"}, "outputs", "put {a}-{b} or"),
        ({"grid": {"a": ["x" * 10_000]}, "command": ["x", "{a}" * 200]}, "grid", "one run has"),
        ({"grid": {"n": [1], "gam": [1]}, "kind": "play", "command": None}, "grid", "did you mean 'game'"),
    ],
)
def test_invalid_grid_is_rejected_with_the_reason(body: dict[str, Any], field: str, words: str) -> None:
    with pytest.raises(InvalidInput) as refused:
        job_of(**{"command": ["x", "{a}"], **body})
    assert (refused.value.field, words in refused.value.detail) == (field, True), refused.value.detail
