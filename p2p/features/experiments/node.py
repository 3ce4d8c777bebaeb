"""What experiments add to a node: the routes, and the hooks for metrics, early stops and experiment trackers."""

from __future__ import annotations

from aiohttp import web

from config import json_text
from coordination.queue.commands import METRICS
from p2p.api.server.context import Context
from p2p.cluster.releases import voters_below
from p2p.features.experiments.early_stops import EarlyStops
from p2p.features.experiments.metric_watch import MetricWatch
from p2p.features.experiments.routes import curves, reports, results
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts
from p2p.worker.hooks import AttemptHook
from p2p.worker.local_job import LocalJob
from p2p.worker.reports.report_file import ReportFiles

WANDB_NAME_BYTES = 128  # the server rejects a longer run name, and the program fails


def _serve(node: NodeParts, context: Context, app: web.Application) -> None:
    app[curves.REPORT_FILES] = ReportFiles()


def _register_worker(node: NodeParts, worker: WorkerPullLoop) -> None:
    assert worker.files is not None
    snapshots, interval_seconds = worker.files.snapshots, node.settings.queue.heartbeat_seconds
    metrics = MetricWatch(worker.allocations, worker.dispatcher, interval_seconds)
    metrics.voters_are_upgraded = lambda: not voters_below(node.cluster, METRICS)
    metrics.on_ahead, metrics.check_resume = snapshots.note_new_metrics, snapshots.resume_checks.update
    early_stops = EarlyStops(metrics, worker.dispatcher, worker.stop_attempts, snapshots.is_saving)
    worker.hooks.metrics = metrics
    worker.hooks.attempts += [Trackers(), metrics, early_stops]


class Trackers(AttemptHook):
    """Environment variables that give experiment trackers a job's name and run group.

    Variables that set a destination or resume a run (``WANDB_DIR``, ``WANDB_RUN_ID``, ``MLFLOW_RUN_ID``,
    ``MLFLOW_EXPERIMENT_NAME``) are left unset: they would redirect existing programs' logs, or merge their runs. See
    docs/guides/trackers.md.
    """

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


FEATURE = NodeFeature(
    routes=[curves.routes, reports.routes, results.routes], serve=_serve, register_worker=_register_worker
)
