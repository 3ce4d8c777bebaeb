"""How a later description of a job changes an earlier one."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.merging import REQUIRES_RULES, RULES, merged
from coordination.jobs.requirements import Requires

Body = dict[str, Any]
ROWS = [{"lr": "1", "bs": "2"}, {"lr": "3", "bs": "2"}]


@pytest.mark.parametrize(("model", "rules"), [(JobSpec, RULES), (Requires, REQUIRES_RULES)])
def test_every_list_and_mapping_has_a_rule(model: Any, rules: Body) -> None:
    types = {name: str(info.annotation) for name, info in model.model_fields.items()}
    assert {name for name, text in types.items() if "list[" in text or "dict[" in text} <= rules.keys()
    assert rules.keys() - types.keys() <= {"no-cwd", "cluster", "torchrun"}


@pytest.mark.parametrize(
    ("old", "changes", "new"),
    [
        ({"env": {"A": "1", "B": "1"}}, {"env": {"B": "2"}}, {"env": {"A": "1", "B": "2"}}),
        ({"env": {"A": "1"}}, {"secrets": {"A": "A"}}, {"env": {}, "secrets": {"A": "A"}}),
        ({"outputs": ["a", "b"]}, {"outputs": ["b", "c"]}, {"outputs": ["a", "b", "c"]}),
        ({"metrics": {"a": "(1)", "b": "(1)"}}, {"metrics": {"b": "(2)"}}, {"metrics": {"a": "(1)", "b": "(2)"}}),
        ({"depends_on": ["a"]}, {"depends_on": ["b"]}, {"depends_on": ["a", "b"]}),
        (
            {"requires": {"gpus": 1, "labels": {"a": "1"}, "not_nodes": ["m"]}},
            {"requires": {"labels": {"b": "2"}, "not_nodes": ["n"]}},
            {"requires": {"gpus": 1, "labels": {"a": "1", "b": "2"}, "not_nodes": ["m", "n"]}},
        ),
        ({"working_dir": "a", "links": {"x": "/"}, "git": {"dirty": True}}, {"working_dir": "b"}, {"working_dir": "b"}),
        ({"cwd": "/project"}, {"working_dir": "b"}, {"working_dir": "b"}),
        ({"array": "1-3", "params": {"lr": 1}}, {"grid": {"lr": "1,2"}}, {"params": {}, "grid": {"lr": "1,2"}}),
        ({"grid": {"lr": ["1"]}, "samples": 1, "seed": 1}, {"array": "1-3"}, {"array": "1-3"}),
        ({"grid": {"lr": ["1"]}, "samples": 1, "seed": 1}, {"grid": ROWS}, {"grid": ROWS}),
        ({"grid": ROWS}, {"params": {"lr": 5}}, {"grid": [{"lr": "5", "bs": "2"}], "params": {}}),
        ({"grid": ROWS[:1]}, {"grid": {"bs": "4,8"}}, {"grid": {"lr": ["1"], "bs": "4,8"}}),
        ({"grid": ROWS}, {"grid": {"lr": "4,8"}}, {"grid": {"lr": "4,8", "bs": ["2"]}}),
        (
            {"grid": ROWS, "env": {"A": "1"}},
            {"params": {"lr": 5}, "grid": {"bs": "4"}, "env": {"B": "2"}, "secrets": {"A": "a"}},
            {"params": {}, "grid": {"lr": ["5"], "bs": "4"}, "env": {"B": "2"}, "secrets": {"A": "a"}},
        ),
        ({"outputs": ["a"]}, {"outputs": ["none"]}, {"outputs": ["none"]}),
        ({"requires": {"gpus": 1, "gpu_share": 0.5}}, {"requires": {"gpus": 0}}, {"requires": {"gpus": 0}}),
        ({"cwd": "/a", "torchrun": True}, {"no-cwd": True, "cluster": "ray"}, {"no-cwd": True, "cluster": "ray"}),
    ],
)
def test_changes_are_merged(old: Body, changes: Body, new: Body) -> None:
    before = deepcopy((old, changes))
    assert merged(old, changes) == new
    assert (old, changes) == before


def test_label_of_a_run_becomes_a_param_of_a_grid_around_it() -> None:
    new = merged({"command": ["x", "{a}"], "grid": [{"a": "1", "notes": "n"}]}, {"grid": {"a": "2,3"}})
    assert (new["grid"], new["params"]) == ({"a": "2,3"}, {"notes": "n"})


def test_values_cannot_change_a_part_of_several_rows() -> None:
    with pytest.raises(InvalidInput, match="give values for lr too"):
        merged({"grid": ROWS}, {"grid": {"bs": "4,8"}})
