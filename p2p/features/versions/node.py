"""What `follow` and a service's `publish` add to a node."""

from __future__ import annotations

from p2p.features.versions.following import Following
from p2p.features.versions.publishing import Publishing
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts


def _register_worker(node: NodeParts, worker: WorkerPullLoop) -> None:
    snapshots = worker.files.snapshots
    worker.hooks.attempts.append(Following(node.files, worker.dispatcher, worker.files.work.windows, snapshots))
    worker.hooks.attempts.append(Publishing(node.files, worker.dispatcher, snapshots))


FEATURE = NodeFeature(register_worker=_register_worker)
