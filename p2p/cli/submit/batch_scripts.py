"""Keeps what a Slurm batch script sees of its job consistent with changes to that job. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coordination.jobs.values.indexes import parse
from coordination.jobs.values.slurm import array_variables
from p2p.system.errors import Usage


def after(job: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """The job's `slurm` after the changes, and its `command` if they give the script new arguments. Raises Usage."""
    batch, requires = job["slurm"] | {"start_by": 0}, changes.get("requires", {})
    variables = batch["variables"] = dict(batch.get("variables", {}))
    for name in ("nodes", "cpus", "gpus"):
        if name in changes or name in requires:
            raise Usage(
                f"--{name}: cannot change the layout of a Slurm script's tasks", "submit it with p2pctl slurm sbatch"
            )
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
    if "working_dir" in changes or ("cwd" in changes and "working_dir" in job):
        variables.pop("SLURM_SUBMIT_DIR", None)
        batch["into_outputs"] = True
    given = {*changes.get("env", ()), *changes.get("secrets", ())}  # an exported value would override the new one
    batch["environment"] = {name: value for name, value in batch.get("environment", {}).items() if name not in given}
    return {"slurm": batch} | ({"command": [*job["command"][:2], *changes["command"]]} if "command" in changes else {})


def _array_variables(text: str) -> dict[str, str]:
    try:
        return array_variables(parse(text))
    except ValueError as error:
        raise Usage(f"--array: {error}") from None
