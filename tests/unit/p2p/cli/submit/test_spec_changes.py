"""How the options of `rerun` change a job."""

from __future__ import annotations

import inspect
from typing import Any

import pytest

from p2p.cli.submit import command as submit
from p2p.cli.submit import rerun
from p2p.cli.submit.spec_changes import changed
from p2p.system.errors import Usage

Body = dict[str, Any]
ROWS = [{"lr": "1", "bs": "2"}, {"lr": "3", "bs": "2"}]


def test_rerun_has_the_options_of_submit_and_none_of_them_changes_a_job_by_default() -> None:
    own, shared = (inspect.signature(function).parameters for function in (rerun.rerun, submit.submit))
    assert (own.keys() - shared.keys(), shared.keys() - own.keys()) == ({"id"}, {"file"})
    defaults = {name: parameter.default for name, parameter in shared.items()}
    assert submit.job_of(submit.flags_of(defaults), []) == {}


@pytest.mark.parametrize(
    ("old", "changes", "new"),
    [
        ({"env": {"A": "1", "B": "1"}}, {"env": {"B": "2"}}, {"env": {"A": "1", "B": "2"}}),
        ({"env": {"A": "1"}}, {"secrets": {"A": "A"}}, {"env": {}, "secrets": {"A": "A"}}),
        ({"outputs": ["a", "b"]}, {"outputs": ["b", "c"]}, {"outputs": ["a", "b", "c"]}),
        ({"metrics": {"a": "(1)", "b": "(1)"}}, {"metrics": ["b=(2)"]}, {"metrics": {"a": "(1)", "b": "(2)"}}),
        ({"depends_on": ["a"]}, {"depends_on": ["b"]}, {"depends_on": ["b"]}),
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
    ],
)
def test_changes_are_merged(old: Body, changes: Body, new: Body) -> None:
    assert changed(old, changes) == new


def test_slurm_script_keeps_its_layout_and_gets_new_arguments_and_limits() -> None:
    old = {"command": ["p2p-batch", "a.sh", "x"], "slurm": {"variables": {}, "environment": {}, "start_by": 5}}
    new = changed(old, {"command": ["y"], "timeout_seconds": 60.0, "array": "1-4"})
    assert new["command"] == ["p2p-batch", "a.sh", "y"]
    assert (new["slurm"]["time_limit"], new["slurm"]["start_by"]) == (60, 0)
    assert new["slurm"]["variables"]["SLURM_ARRAY_TASK_COUNT"] == "4"
    with pytest.raises(Usage, match="--gpus: cannot change the layout"):
        changed(old, {"requires": {"gpus": 2}})


def test_label_of_a_run_becomes_a_param_of_a_grid_around_it() -> None:
    new = changed({"command": ["x", "{a}"], "grid": [{"a": "1", "notes": "n"}]}, {"grid": {"a": "2,3"}})
    assert (new["grid"], new["params"]) == ({"a": "2,3"}, {"notes": "n"})
