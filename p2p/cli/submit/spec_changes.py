"""Applies the options of ``p2pctl rerun`` to the body of an earlier job. Pure.

Mappings are merged by key, the lists in `ADDED_TO` are extended, and any other value is replaced. A new field of a job
therefore needs no code here.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Any

from coordination.jobs.experiments import metric_patterns
from coordination.jobs.grids import labels_of, names_in, param_text
from coordination.jobs.values.indexes import parse
from coordination.jobs.values.slurm import array_variables
from p2p.system.errors import Usage

Body = dict[str, Any]
ADDED_TO = ("outputs", "not_nodes")
OF_UPLOAD = ("working_dir", "cwd", "links", "not_sent", "project", "git")
OF_GRID = ("grid", "samples", "seed", "at_once")
_RIVALS = (("env", "secrets"), ("secrets", "env"), ("inputs", "from"), ("from", "inputs"), ("grid", "params"))


def changed(original: Body, changes: Body) -> Body:
    """Raises Usage."""
    body, changes = deepcopy(original), deepcopy(changes)
    for name in (*(OF_UPLOAD if "working_dir" in changes else ()), *(OF_GRID if "array" in changes else ())):
        body.pop(name, None)
    if "grid" in changes:
        body.pop("array", None)
    if "grid" in body:
        _change_grid(body, changes)
    for field, rival in _RIVALS:  # a name may be in only one of the two
        given = changes.get(field, {})
        for key in given[0] if isinstance(given, list) else given:
            body.get(rival, {}).pop(key, None)
    if "metrics" in changes:
        with suppress(ValueError):  # the leader reports it
            changes["metrics"] = metric_patterns.by_name(changes["metrics"])
    if "slurm" in body:
        _change_batch(body, changes)
    return _merged(body, changes)


def _merged(old: Mapping[str, Any], new: Mapping[str, Any]) -> Body:
    merged = dict(old)
    for key, value in new.items():
        before = old.get(key)
        if isinstance(value, dict) and isinstance(before, dict):
            merged[key] = _merged(before, value) if key == "requires" else before | value
        elif key in ADDED_TO and before:
            merged[key] = list(dict.fromkeys([*before, *value]))
        else:
            merged[key] = value
    return merged


def _change_grid(body: Body, changes: Body) -> None:
    """``--param`` fixes a name of the grid at one value. ``--grid`` turns a single run into a grid around it."""
    grid, params = body["grid"], changes.get("params", {})
    is_rows = isinstance(grid, list)
    fixed = {name: param_text(params.pop(name)) for name in list(params) if name in (grid[0] if is_rows else grid)}
    if not is_rows:
        body["grid"] = grid | {name: [value] for name, value in fixed.items()}
    else:
        body["grid"] = list({json.dumps(row | fixed): row | fixed for row in grid}.values())
    if is_rows and isinstance(changes.get("grid"), dict):
        if len(body["grid"]) > 1:
            raise Usage("--grid: cannot change a grid that is a list of runs", "give a new list with --grid-file")
        row = body["grid"][0]
        labels = labels_of({**body, "output_paths": body.get("outputs")}) if "command" in body else set()
        body["grid"] = {name: [value] for name, value in row.items() if name not in labels}
        if labels:  # only a list of rows may have unused names
            body["params"] = body.get("params", {}) | {name: row[name] for name in row if name in labels}
    elif isinstance(changes.get("grid"), list):  # new rows are all run, unless --samples is given again
        body.pop("samples", None)
        body.pop("seed", None)


def _change_batch(body: Body, changes: Body) -> None:
    """Keeps what a batch script sees of its job consistent with the changes."""
    batch, requires = body["slurm"], changes.get("requires", {})
    variables = batch["variables"]
    for name in ("nodes", "cpus", "gpus"):
        if name in changes or name in requires:
            raise Usage(
                f"--{name}: cannot change the layout of a Slurm script's tasks", "submit it with p2pctl slurm sbatch"
            )
    if "command" in changes:
        changes["command"] = [*body["command"][:2], *changes["command"]]
    if "timeout_seconds" in changes:
        batch["time_limit"] = max(int(changes["timeout_seconds"]), 1)
    if "memory_mb" in requires:
        for name in ("SLURM_MEM_PER_CPU", "SLURM_MEM_PER_GPU"):
            variables.pop(name, None)
        variables["SLURM_MEM_PER_NODE"] = str(requires["memory_mb"])
    for field, name in (("name", "SLURM_JOB_NAME"), ("group", "SLURM_JOB_PARTITION")):
        variables |= {name: changes[field]} if field in changes else {}
    if "array" in changes:
        variables |= _array_variables(changes["array"])
    if "working_dir" in changes or ("cwd" in changes and "working_dir" in body):
        variables.pop("SLURM_SUBMIT_DIR", None)
        batch["into_outputs"] = True
    for name in (*changes.get("env", ()), *changes.get("secrets", ())):  # an exported value would override the new one
        batch["environment"].pop(name, None)
    batch["start_by"] = 0


def _array_variables(text: str) -> dict[str, str]:
    try:
        return array_variables(parse(text))
    except ValueError as error:
        raise Usage(f"--array: {error}") from None


def unused_params(body: Body, changes: Body) -> list[str]:
    """The params among the changes that do not affect the changed `body`. The leader checks those of a kind."""
    if "command" not in body:
        return []
    grid = body.get("grid") or [{}]
    used = names_in(" ".join([*body["command"], *body.get("outputs", ()), *body.get("resume_with", ())]))
    return [
        name
        for name in changes.get("params", ())
        if name not in {*used, *(grid[0] if isinstance(grid, list) else grid)}
    ]
