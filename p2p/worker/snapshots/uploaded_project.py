"""The manifest of a job's uploaded project, which the node keeps in the attempt's folder. Blocks."""

from __future__ import annotations

import os
from contextlib import suppress

from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.tree import MAX_BYTES, BadTree
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.reports.small_files import opened

FILE = "project.manifest"


def of(job: LocalJob) -> ProjectManifest | None:
    """The manifest of the job's upload, if it has one. Its submitter and the job itself control the content."""
    if job.spec.project:
        with suppress(OSError, BadTree), opened(job.folder / FILE) as handle:
            if handle is not None:
                with os.fdopen(handle, "rb", closefd=False) as file:
                    return ProjectManifest.unpacked(file.read(MAX_BYTES))
    return None
