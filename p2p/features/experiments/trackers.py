"""Environment variables that give experiment trackers a job's name and run group.

Variables that set a destination or resume a run (``WANDB_DIR``, ``WANDB_RUN_ID``, ``MLFLOW_RUN_ID``,
``MLFLOW_EXPERIMENT_NAME``) are left unset: they would redirect existing programs' logs, or merge their runs. See
docs/guides/trackers.md.
"""

from __future__ import annotations

from config import json_text
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import AttemptHook

WANDB_NAME_BYTES = 128  # the server rejects a longer run name, and the program fails


class Trackers(AttemptHook):
    def variables(self, job: LocalJob) -> dict[str, str]:
        name, gang, array = job.spec.name, job.spec.gang, job.spec.array and job.spec.array["id"]
        git = job.spec.git if job.spec.git and job.spec.working_dir else {}  # an upload has no .git for MLflow to read
        tags = {
            **{f"mlflow.source.git.{key}": value for key in ("commit", "branch") if (value := git.get(key))},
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
