"""Combines partial descriptions of a job, such as a preset, a kind, a file and flags. Pure.

Each description is a mapping with the field names of `JobSpec`, and need not be valid alone. `RULES` says how a field
of a later one changes the earlier ones. The rules are not part of `job_fields`, because ``p2pctl`` needs them and must
start without pydantic.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from coordination.errors import InvalidInput
from coordination.jobs.grids import labels_of
from coordination.jobs.values.image_paths import own_cwd
from coordination.jobs.values.kept_paths import NONE
from coordination.jobs.values.output_paths import is_on_host
from coordination.wording import param_text

Fields = dict[str, Any]
OF_GPU = ("gpu_memory_mb", "gpu_model", "gpu_share", "min_compute_capability")  # in `requires`


def merged(first: Mapping[str, Any], *later: Mapping[str, Any]) -> Fields:
    """The job that results if each description changes those before it. The arguments stay unchanged, but the result
    may share values with them. Raises InvalidInput."""
    job = dict(first)
    for changes in later:
        job = _changed(job, changes, RULES)
    return job


class Rule(NamedTuple):
    """How a later value of a field changes a job. A null always replaces."""

    combine: Callable[[Any, Any], Any]  # the earlier and the later value
    displaces: tuple[str, ...] = ()  # earlier fields that are dropped, unless the value is false
    rival: str = ""  # an earlier mapping that loses the names in the value, because a name may be in only one
    prepare: Callable[[Fields, Fields], None] | None = None  # adjusts the job and the changes to each other


def _changed(earlier: Mapping[str, Any], later: Mapping[str, Any], rules: Mapping[str, Rule]) -> Fields:
    job, changes = dict(earlier), dict(later)
    applied = {name: rule for name, rule in rules.items() if later.get(name) is not None}
    for name, rule in applied.items():
        value = later[name]
        if value:
            for other in rule.displaces:
                job.pop(other, None)
        if rule.prepare is not None:
            rule.prepare(job, changes)
        if job.get(rule.rival) and (names := _names_in(value)):
            job[rule.rival] = {key: item for key, item in job[rule.rival].items() if key not in names}
    for name, rule in applied.items():
        if job.get(name):
            changes[name] = rule.combine(job[name], changes[name])
    return job | changes


def _names_in(value: Any) -> Mapping[str, Any]:
    """Of a mapping or of a list of rows. A value that is invalid has none."""
    first = value[0] if isinstance(value, list) and value else value
    return first if isinstance(first, dict) else {}


def _replace(earlier: Any, later: Any) -> Any:
    return later


def _by_key(earlier: Any, later: Any) -> Any:
    return earlier | later if isinstance(earlier, dict) and isinstance(later, dict) else later


def _add(earlier: list[str], later: Any) -> Any:
    is_valid = isinstance(later, list) and all(isinstance(item, str) for item in later)
    return list(dict.fromkeys([*earlier, *later])) if is_valid else later


def _add_outputs(earlier: list[str], later: Any) -> Any:
    return later if [NONE] in (earlier, later) else _add(earlier, later)


def _by_requirement(earlier: Fields, later: Any) -> Any:
    if not isinstance(later, dict):
        return later
    kept = {name: value for name, value in earlier.items() if name not in OF_GPU or later.get("gpus") != 0}
    return _changed(kept, later, REQUIRES_RULES)


def _leave_host(job: Fields, changes: Fields) -> None:
    """A job that ran in a directory of its host now runs in the upload."""
    if "working_dir" not in job and is_on_host(own_cwd(job.get("cwd"), job.get("image_mode")) or ""):
        del job["cwd"]


def _fix_in_grid(job: Fields, changes: Fields) -> None:
    """A param with a name of the grid fixes that name at one value."""
    grid, params = job.get("grid"), changes["params"]
    if not grid or isinstance(changes.get("grid"), list):
        return
    names = _names_in(grid).keys() - _names_in(changes.get("grid"))
    fixed = {name: param_text(value) for name, value in params.items() if name in names}
    changes["params"] = {name: value for name, value in params.items() if name not in fixed}
    if isinstance(grid, dict):
        job["grid"] = grid | {name: [value] for name, value in fixed.items()}
    else:
        job["grid"] = list({json.dumps(row | fixed): row | fixed for row in grid}.values())


def _match_grids(job: Fields, changes: Fields) -> None:
    """New rows are all run. New values turn a list of rows into a grid around what those rows have in common."""
    rows, later = job.get("grid"), changes["grid"]
    if rows and isinstance(later, list):
        job.pop("samples", None)
        job.pop("seed", None)
    elif isinstance(rows, list):
        labels = labels_of({**job, "output_paths": job.get("outputs")}) if job.get("command") else set()
        common = {name: value for name, value in rows[0].items() if all(row[name] == value for row in rows)}
        if varied := sorted(rows[0].keys() - {*common, *labels, *later}):
            remedy = f"give values for {varied[0]} too, or a new list (--grid-file)"
            raise InvalidInput("grid", f"cannot change a part of a grid that is a list of runs; {remedy}")
        job["grid"] = {name: [value] for name, value in common.items() if name not in labels}
        if unused := {name: value for name, value in common.items() if name in labels}:  # only rows may have them
            job["params"] = job.get("params", {}) | unused


REPLACE, BY_KEY, ADD = Rule(_replace), Rule(_by_key), Rule(_add)

# A field that is not listed is replaced. Every list and mapping is listed. The rules apply from top to bottom.
RULES: dict[str, Rule] = {
    "command": REPLACE,
    "requires": Rule(_by_requirement),
    "depends_on": ADD,
    "env": Rule(_by_key, rival="secrets"),
    "secrets": Rule(_by_key, rival="env"),
    "working_dir": Rule(_replace, displaces=("links", "not_sent", "env_files", "project", "git"), prepare=_leave_host),
    "cwd": Rule(_replace, displaces=("no-cwd",)),
    "setup_depends": REPLACE,
    "links": BY_KEY,
    "not_sent": BY_KEY,
    "env_files": BY_KEY,
    "inputs": Rule(_by_key, rival="from"),
    "from": Rule(_by_key, rival="inputs"),
    "follow": BY_KEY,
    "publish_if": REPLACE,
    "outputs": Rule(_add_outputs),
    "resume_with": REPLACE,
    "metrics": BY_KEY,
    "no_retry_exit_codes": REPLACE,
    "array": Rule(_replace, displaces=("grid", "samples", "seed", "at_once")),
    "params": Rule(_by_key, prepare=_fix_in_grid),
    "grid": Rule(_by_key, displaces=("array",), rival="params", prepare=_match_grids),
    "notify": REPLACE,
    "share": REPLACE,
    # Settings of p2pctl, which it turns into fields before it submits the job.
    "no-cwd": Rule(_replace, displaces=("cwd",)),
    "cluster": Rule(_replace, displaces=("torchrun", "nproc-per-node")),
    "torchrun": Rule(_replace, displaces=("cluster",)),
}
REQUIRES_RULES: dict[str, Rule] = {"labels": BY_KEY, "not_labels": BY_KEY, "not_nodes": ADD}
