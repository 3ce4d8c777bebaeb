"""What experiments add to a node: the routes, and the hooks that read metrics and stop attempts early."""

from __future__ import annotations

from aiohttp import web

from p2p.api.server.context import Context
from p2p.features.experiments.early_stops import EarlyStops
from p2p.features.experiments.metric_watch import MetricWatch
from p2p.features.experiments.routes import curves, reports, results
from p2p.features.experiments.trackers import Trackers
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts
from p2p.worker.reports.report_file import ReportFiles


def _serve(node: NodeParts, context: Context, app: web.Application) -> None:
    app[curves.REPORT_FILES] = ReportFiles()


def _register_worker(node: NodeParts, worker: WorkerPullLoop) -> None:
    snapshots, interval_seconds = worker.files.snapshots, node.settings.queue.heartbeat_seconds
    metrics = MetricWatch(
        worker.allocations,
        worker.dispatcher,
        interval_seconds,
        on_ahead=snapshots.note_new_metrics,
        check_resume=snapshots.resume_checks.update,
    )
    early_stops = EarlyStops(metrics, worker.dispatcher, worker.stop_attempts, snapshots.is_saving)
    worker.hooks.metrics = metrics
    worker.hooks.attempts += [Trackers(), metrics, early_stops]


FEATURE = NodeFeature(
    routes=[curves.routes, reports.routes, results.routes], serve=_serve, register_worker=_register_worker
)
