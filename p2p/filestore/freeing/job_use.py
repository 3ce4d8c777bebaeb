"""What the file store must know about the jobs on its node before it deletes something."""

from __future__ import annotations


class JobUse:
    """The responses of a node that runs no jobs. A worker has `p2p.node.job_use`."""

    def is_known(self) -> bool:
        """False until a worker has adopted its running jobs. Thread-safe."""
        return True

    def is_in_use(self, root: str) -> bool:
        """Whether a job is about to record this tree. Jobs that write the same files have the same trees."""
        return False

    def free_copies(self, free_bytes: int) -> None:
        """Deletes unused copies of inputs until this much of the disk is free. Blocks."""


NO_JOBS = JobUse()
