"""What containers add to a node: the hook that finds an engine and pulls a job's image."""

from __future__ import annotations

from p2p.features.containers.images import Images
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts


def _register_worker(node: NodeParts, worker: WorkerPullLoop) -> None:
    storage = (node.job_site.commands or worker.allocations.folder).parent
    choice, runner_folder = node.settings.work.container_engine, (node.settings.data_dir / "runner").resolve()
    worker.hooks.attempts.append(Images(choice, storage, runner_folder, node.job_site.user, worker.report_features))


FEATURE = NodeFeature(register_worker=_register_worker)
