"""Builds parts of a worker for tests that need only some of their collaborators."""

from unittest.mock import AsyncMock

from p2p.worker.agent.inputs.hub_caches import HubCaches
from p2p.worker.agent.inputs.remote import RemoteInputs
from p2p.worker.agent.inputs.work_folder import WorkFolders
from p2p.worker.agent.job_files import JobFiles
from p2p.worker.agent.outputs.outside_files import OutsideFiles
from p2p.worker.agent.outputs.undeclared import UndeclaredFiles
from p2p.worker.hooks import Hooks


def new_job_files(files, snapshots, work=None):
    return JobFiles(files, work, snapshots, Hooks(), **idle_collaborators())


def idle_collaborators():
    undeclared = UndeclaredFiles()
    outside = OutsideFiles(undeclared, lambda: None, {})
    return {"undeclared": undeclared, "outside": outside, "fetch_secrets": AsyncMock(), "record_resume": AsyncMock()}


def work_folders(files, cache, allocations, hooks):
    hub = HubCaches(allocations.folder.parent, list)
    return WorkFolders(files, cache, allocations, hooks, RemoteInputs(files, cache), hub)
