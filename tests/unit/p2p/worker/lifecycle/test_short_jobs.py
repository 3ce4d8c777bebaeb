"""The files of a job that exits before its first scan."""

import asyncio
import errno
import os
from unittest.mock import Mock

import pytest

from coordination.queue.tables.files import Outputs
from p2p.runner.client import AttemptReport
from p2p.snapshots.listing import uploaded_project
from p2p.snapshots.storing.into_store import STAGING
from p2p.system import disk_space
from p2p.system.tasks import cancel_all
from p2p.transfer.project_manifest import ProjectManifest
from p2p.worker.lifecycle import job_files
from p2p.worker.snapshots.job_snapshots import JobSnapshots
from p2p.worker.snapshots.metrics import SnapshotMetrics
from tests.support.patience import HUNG
from tests.unit.p2p.worker.parts import new_finisher, new_job_files, new_preparer
from tests.unit.p2p.worker.snapshots.test_job_snapshots import Node


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path)
    node.files = new_job_files(node, node.snapshots)
    node.finisher = new_finisher(node.files)
    return node


def played(node, name, **fields):
    job = node.add(name, output_paths=["game"], **fields)
    job.work.mkdir()
    (job.work / "game").write_text(name)
    return job


async def save(node, job):
    saved = asyncio.Event()
    node.finisher.store(job, AttemptReport(job.id, 1, "exited", reason="exit", exit_code=0, started_ms=5), saved.set)
    await asyncio.wait_for(saved.wait(), HUNG)
    return Outputs.unpacked(job.outcome.outputs).root


async def test_job_that_exits_before_its_start_is_acknowledged_is_saved(node):
    job, acknowledged = node.add("a"), asyncio.Event()
    (job.outputs_folder / "game").write_text("a")
    preparer = new_preparer(node.files)
    preparer.begin(job, lambda job, problem: acknowledged.wait())
    assert [await save(node, job)] == node.copied
    await cancel_all(list(preparer.tasks.values()))
    await node.files.stop()


async def test_small_outputs_are_stored_without_a_staging_folder(node):
    assert node.store.has(await save(node, played(node, "a")))
    assert not (node.store.folder / STAGING).exists()


async def test_leftover_process_cannot_change_small_outputs_in_the_store(node):
    job = played(node, "a")
    with (job.work / "game").open("a") as leftover:
        root = await save(node, job)
        leftover.write("more")
    assert node.store.verify(root)


async def test_jobs_that_exit_together_share_one_call_of_the_store(node):
    async def run_in_turn(work, *arguments):
        return work(*arguments)

    node.run = run_in_turn
    node.store.add_whole = Mock(wraps=node.store.add_whole)
    roots = await asyncio.gather(*(save(node, played(node, name)) for name in "abc"))
    assert [node.store.verify(root) for root in roots] == [True] * 3
    node.store.add_whole.assert_called_once()


def refuse_game(node, monkeypatch, code, times):
    """The disk has room for a project's manifest, but not yet for the outputs."""
    add_whole = node.store.add_whole
    errors = [OSError(code, os.strerror(code))] * times

    def add_unless_full(trees, **options):
        for tree, contents in trees:
            if errors and any(entry.path == b"game" and entry.object in contents for entry in tree.entries):
                raise errors.pop()
        add_whole(trees, **options)

    monkeypatch.setattr(job_files, "AGAIN_SECONDS", 0)
    node.store.add_whole = add_unless_full


@pytest.mark.parametrize("fields", [{}, {"project": "0" * 64}], ids=["plain", "project"])
async def test_small_outputs_are_stored_once_the_disk_has_room(node, monkeypatch, fields):
    refuse_game(node, monkeypatch, errno.ENOSPC, times=job_files.TRIES_WITHOUT_ROOM - 1)
    job = played(node, "a", **fields)
    (job.folder / uploaded_project.FILE).write_bytes(ProjectManifest({}).packed())
    await node.end(job, exit_code=0)
    assert job.outcome.outputs, job.outcome
    assert node.store.verify(Outputs.unpacked(job.outcome.outputs).root)


async def test_small_outputs_that_exceed_a_quota_fail_the_attempt_and_have_the_quota_measured(node, monkeypatch):
    monkeypatch.setattr(disk_space, "check_quota", Mock())
    refuse_game(node, monkeypatch, errno.EDQUOT, times=100)
    job = played(node, "a")
    await node.end(job, exit_code=0)
    assert "its outputs could not be stored" in job.outcome.storage_failure
    disk_space.check_quota.assert_called()


async def test_outputs_that_were_only_in_memory_are_read_again_after_a_restart(node, tmp_path):
    is_read = asyncio.Event()

    async def never_add(addition):
        is_read.set()
        await asyncio.Event().wait()

    node.additions.add = never_add
    job = played(node, "a")
    saving = asyncio.create_task(save(node, job))
    await asyncio.wait_for(is_read.wait(), HUNG)
    await cancel_all(list(node.finisher.tasks.values()))
    await node.files.stop()
    await cancel_all([saving])
    assert (job.outcome.outputs, node.files.expected) == (None, {})
    restarted = Node(tmp_path)
    await restarted.end(job, exit_code=0)
    assert restarted.store.verify(Outputs.unpacked(job.outcome.outputs).root)


@pytest.mark.parametrize("is_uploaded", [False, True])
async def test_places_are_searched_for_earlier_metrics_only_if_they_have_files(node, is_uploaded):
    metrics = Mock(wraps=SnapshotMetrics())
    job = played(node, "a") if is_uploaded else node.add("a", output_paths=["game"])
    await JobSnapshots(node, "n1", lambda: metrics).restore(job)
    assert metrics.record_start.call_count == is_uploaded
