"""The files of a job that exits before its first scan."""

import asyncio
from unittest.mock import Mock

import pytest

from coordination.queue.tables.files import Outputs
from p2p.runner.client import AttemptReport
from p2p.worker.agent.job_files import JobFiles
from p2p.worker.hooks import Hooks
from p2p.worker.snapshots.storing.capture import STAGING
from tests.support.patience import HUNG
from tests.unit.p2p.worker.snapshots.test_job_snapshots import Node


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path)
    node.files = JobFiles(node, None, node.snapshots, Hooks())
    return node


def played(node, name):
    job = node.add(name, output_paths=["game"])
    job.work.mkdir()
    (job.work / "game").write_text(name)
    return job


async def save(node, job):
    saved = asyncio.Event()
    node.files.save(job, AttemptReport(job.id, 1, "exited", reason="exit", exit_code=0, started_ms=5), saved.set)
    await asyncio.wait_for(saved.wait(), HUNG)
    return Outputs.unpacked(job.outcome.outputs).root


async def test_job_that_exits_before_its_start_is_acknowledged_is_saved(node):
    job, acknowledged = node.add("a"), asyncio.Event()
    (job.outputs_folder / "game").write_text("a")
    node.files.prepare(job, lambda job, problem: acknowledged.wait())
    assert [await save(node, job)] == node.copied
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
