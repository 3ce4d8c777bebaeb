"""The manifest of a job's uploaded project, which the node keeps in the attempt's folder. Blocks."""

from __future__ import annotations

import os
from contextlib import suppress

from coordination.jobs.values import ignored_files
from p2p.job_folder.folder_scan import read_manifest
from p2p.job_folder.image_layout import Manifest
from p2p.job_folder.small_files import opened
from p2p.snapshots.job import SnapshotJob
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.tree import MAX_BYTES, BadTree

FILE = "project.manifest"
IGNORED_COPIES = "ignored.manifest"  # `p2p.worker.workspace.ignored_copies` writes it


def of(job: SnapshotJob) -> ProjectManifest | None:
    """The manifest of the job's upload, if it has one. Its submitter and the job itself control the content."""
    if job.spec.project:
        with suppress(OSError, BadTree), opened(job.folder / FILE) as handle:
            if handle is not None:
                with os.fdopen(handle, "rb", closefd=False) as file:
                    return ProjectManifest.unpacked(file.read(MAX_BYTES))
    return None


def ignored_copies(job: SnapshotJob) -> Manifest:
    """The files that the node has added from the submitter's own folder, as they were when it copied them. Their paths
    are from the top of the project."""
    found = read_manifest(job.folder / IGNORED_COPIES) if ignored_files.VARIABLE in job.spec.env else None
    return found if isinstance(found, dict) else {}
