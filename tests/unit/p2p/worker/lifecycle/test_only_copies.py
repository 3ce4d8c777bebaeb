"""Files that the cluster has not kept stay in the attempt's folder, and the result says so."""

from __future__ import annotations

import asyncio
import os

import pytest

from coordination import job_warnings
from p2p.filestore.copying.awaited import TreeCopies
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.phases import Phase
from p2p.worker.folders.job_folders import FolderOutcomes, JobFolders
from p2p.worker.lifecycle.results import result_of
from tests.unit.p2p.worker.parts import new_finisher, new_job_files
from tests.unit.p2p.worker.snapshots.test_job_snapshots import Node

COMPLETED = AttemptReport("a", 1, "exited", reason="exit", exit_code=0, started_ms=5)


def ended(node, report, *warnings):
    job = node.add(report.job)
    (job.outputs_folder / "model").write_bytes(os.urandom(2 << 20))
    job.outcome.warnings = warnings
    result_of(node.allocations, report, job)
    os.utime(job.folder, (1, 1))
    return job.folder


@pytest.mark.parametrize(
    ("reason", "warning", "stays"),
    [
        ("exit", job_warnings.OUTPUTS_DROPPED("the disk is full"), True),
        ("preempted", job_warnings.CHECKPOINT_DROPPED("the disk is full"), True),
        ("exit", job_warnings.FILES_NOT_KEPT("x, outside the job's outputs", node="n1", folder="/jobs/a.1"), True),
        ("exit", job_warnings.FILES_NOT_KEPT("wandb/debug.log is a link to /tmp"), False),
    ],
)
def test_folder_with_files_that_were_not_kept_is_not_deleted_for_space(tmp_path, reason, warning, stays):
    node = Node(tmp_path)
    folder = ended(node, COMPLETED._replace(reason=reason, exit_code=1), warning)
    assert (JobFolders(folder.parent).disposable(()) == {}) is stays


def test_such_a_folder_is_pruned_last(tmp_path):
    folder = ended(Node(tmp_path), COMPLETED, job_warnings.RESULT_DROPPED("it is not JSON"))
    (newer := folder.with_name("b.1")).mkdir()
    FolderOutcomes(folder.parent).note_end(newer, failed=False)
    os.utime(newer, (2, 2))
    JobFolders(folder.parent).prune((), keep=1, hours=1e9, disk_share=1.0)
    assert list(folder.parent.glob("*.1")) == [folder]


async def test_job_fails_if_no_node_has_its_outputs(tmp_path):
    node, saved = Node(tmp_path), asyncio.Event()
    job, files = node.add("a"), new_job_files(node, node.snapshots)

    async def given_up(root, *arguments, **more):
        return TreeCopies([], 2, ["n1 no longer has these files"])

    node.replicate, job.phase = given_up, Phase.ENDED
    (job.outputs_folder / "model").write_text("2")
    new_finisher(files).store(job, COMPLETED, saved.set)
    await saved.wait()
    result = result_of(node.allocations, COMPLETED, job)
    assert (result.ok, result.outputs, files.expected) == (False, None, {})
    assert f"its files are in {job.folder}" in result.error
    await files.stop()
