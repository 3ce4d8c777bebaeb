"""How the options of `rerun` change a job."""

from __future__ import annotations

import inspect
from typing import Any

import pytest

from p2p.cli.submit import command as submit
from p2p.cli.submit import job_body, rerun
from p2p.jobfile.job_settings import JobSettings
from p2p.system.errors import Usage

Body = dict[str, Any]


def changed(old: Body, changes: Body) -> Body:
    return rerun.changed(old, changes, JobSettings())


def test_rerun_has_the_options_of_submit_and_none_of_them_changes_a_job_by_default() -> None:
    own, shared = (inspect.signature(function).parameters for function in (rerun.rerun, submit.submit))
    assert (own.keys() - shared.keys(), shared.keys() - own.keys()) == ({"id"}, {"file"})
    defaults = {name: parameter.default for name, parameter in shared.items()}
    assert job_body.settings_of_options(defaults).fields == {}


def test_new_dependencies_replace_those_of_the_earlier_job() -> None:
    assert changed({"depends_on": ["a"]}, {"depends_on": ["b"]}) == {"depends_on": ["b"]}


def test_slurm_script_keeps_its_layout_and_gets_new_arguments_and_limits() -> None:
    old = {"command": ["p2p-batch", "a.sh", "x"], "slurm": {"variables": {}, "environment": {}, "start_by": 5}}
    new = changed(old, {"command": ["y"], "timeout_seconds": 60.0, "array": "1-4"})
    assert new["command"] == ["p2p-batch", "a.sh", "y"]
    assert (new["slurm"]["time_limit"], new["slurm"]["start_by"]) == (60, 0)
    assert new["slurm"]["variables"]["SLURM_ARRAY_TASK_COUNT"] == "4"
    with pytest.raises(Usage, match="--gpus: cannot change the layout"):
        changed(old, {"requires": {"gpus": 2}})
