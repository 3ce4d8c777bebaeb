"""What environments add to a node: the hook that installs a job's packages."""

from __future__ import annotations

from p2p.features.environments.worker import JobSetup
from p2p.filestore.storing.job_storage import SETUP
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts


def _register_worker(node: NodeParts, worker: WorkerPullLoop) -> None:
    folder = (node.settings.data_dir / SETUP).resolve()
    worker.hooks.setup = JobSetup(
        node.files,
        worker.files.work,
        worker.start_specs,
        folder,
        node.settings.work,
        lambda: worker.allocations.total.gpus,
    )


FEATURE = NodeFeature(register_worker=_register_worker)
