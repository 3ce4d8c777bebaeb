"""The metrics that a snapshot stores with its files. A feature reads them, through `p2p.worker.hooks`."""

from __future__ import annotations

from p2p.snapshots.listing.places import Listing
from p2p.snapshots.restored import Contents
from p2p.snapshots.trees import Metrics
from p2p.worker.attempt.local_job import LocalJob


class SnapshotMetrics:
    """The interface through which snapshots get a job's metrics.

    `p2p.features.experiments` provides the real implementation as a subclass, whose methods may block. This base class
    stands for a node without that feature, and finds no metrics.
    """

    def is_metric_file(self, name: str) -> bool:
        """Whether the node itself reads files of this name."""
        return False

    def has_several_values(self, contents: Contents) -> bool:
        """Whether a restored snapshot has several values of a metric."""
        return False

    def record_start(self, job: LocalJob, contents: Contents) -> None:
        """Notes what was restored or uploaded. Not called for a job that starts with empty places. Raises OSError."""

    def for_snapshot(self, job: LocalJob, listing: Listing) -> Metrics:
        """The values that the job had reported when its files were listed."""
        return Metrics()
