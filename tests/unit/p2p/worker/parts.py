"""Builds parts of a worker for tests that need only some of their collaborators."""

from unittest.mock import AsyncMock, Mock

from p2p.worker.folders.job_folders import FolderOutcomes
from p2p.worker.hooks import WorkerHooks
from p2p.worker.inputs.hub_caches import HubCaches
from p2p.worker.inputs.remote import RemoteInputs
from p2p.worker.inputs.work_folder import WorkFolders
from p2p.worker.lifecycle.finishing import Finisher, FinishingParts
from p2p.worker.lifecycle.job_files import AttemptFiles
from p2p.worker.lifecycle.preparing import Preparer
from p2p.worker.outputs.outside_files import OutsideFiles
from p2p.worker.outputs.undeclared import UndeclaredFiles


def new_job_files(files, snapshots, work=None):
    undeclared = UndeclaredFiles()
    outside = OutsideFiles(undeclared, lambda: None, {})
    return AttemptFiles(
        files, work, snapshots, WorkerHooks(), undeclared=undeclared, outside=outside, outcomes=Mock(FolderOutcomes)
    )


def new_preparer(job_files):
    return Preparer(
        job_files,
        WorkerHooks(),
        fetch_secrets=AsyncMock(return_value=None),
        record_restore=AsyncMock(return_value=None),
    )


def new_finisher(job_files):
    return Finisher(FinishingParts(WorkerHooks(), job_files))


def work_folders(files, cache, allocations, hooks):
    hub = HubCaches(allocations.folder.parent, list)
    return WorkFolders(files, cache, allocations, hooks, RemoteInputs(files, cache), hub)
