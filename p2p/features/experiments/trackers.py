"""Environment variables that give experiment trackers a job's name and run group.

Variables that set a destination or resume a run (``WANDB_DIR``, ``WANDB_RUN_ID``, ``MLFLOW_RUN_ID``,
``MLFLOW_EXPERIMENT_NAME``) are left unset: they would redirect existing programs' logs, or merge their runs. See
docs/how-to/experiments.md.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from config import json_text

if TYPE_CHECKING:
    from p2p.worker.allocations import LocalJob

WANDB_NAME_BYTES = 128  # the server rejects a longer run name, and the program fails


def variables(job: LocalJob) -> dict[str, str]:
    """Defaults for an attempt. The job's and the node's own variables must override them."""
    name, gang, array = job.spec.name, job.spec.gang, job.spec.array and job.spec.array["id"]
    tags = {
        "p2p.job": job.id,
        "p2p.attempt": str(job.attempt),
        **({"p2p.name": name} if name else {}),
        **({"p2p.array": array} if array else {}),
        **({"p2p.rank": str(gang["rank"])} if gang else {}),
    }
    # Not `mlflow.runName`, which would conflict with a name passed to `MlflowClient.create_run`.
    found = {"MLFLOW_RUN_CONTEXT": json_text.compact(tags).decode()}
    if name and len(name.encode()) <= WANDB_NAME_BYTES:
        found["WANDB_NAME"] = name
    if array or gang:
        found["WANDB_RUN_GROUP"] = array or job.id  # an id, since two sweeps may have the same name
    return found
