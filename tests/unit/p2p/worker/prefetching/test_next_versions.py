"""A far worker downloads the next version of its job's model while that job still runs."""

import json
import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from coordination.errors import Refused
from p2p.transfer.download import Unavailable
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.prefetching.next_versions import SHORT_JOB_SECONDS, NextVersions
from tests.unit.coordination.leader.placing.test_rounds import Workers
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.scheduling.virtual_cluster import box

OLD = "a" * 64
NEW = "b" * 64
OTHER = "c" * 64


def with_input(name, root):
    return {"command": ["play"], "inputs": {name: {"name": name, "version": 1, "root": root}}}


@pytest.mark.parametrize(
    ("jobs", "name", "gpus"),
    [("c", "model", 1), ("cd", "data", 1), ("cd", "model", 8)],
    ids=["for one job", "another name", "for other nodes"],
)
async def test_leader_names_only_shared_versions_for_jobs_that_fit(tmp_path, jobs, name, gpus):
    async with leading(Workers(str(tmp_path / "state.db"))) as leader:
        leader.submit("a", "b", requires='{"gpus":1}', spec=json.dumps(with_input("model", NEW)).encode())
        leader.submit(*jobs, requires=json.dumps({"gpus": gpus}), spec=json.dumps(with_input(name, OTHER)).encode())
        claim = leader.claim(box("w", gpus=1), places=0)
        await leader.parked(1)
        assert await leader.dispatcher.file_queries.next_versions("w", ["model"]) == [NEW]
        assert await leader.dispatcher.file_queries.next_versions("unknown", ["model"]) == []
        claim.cancel()


async def downloads(folder, *, is_far=True, age_seconds=0, size=1, leader_error=None, download_error=None):
    allocations = Allocations("w", box("w"), folder, 1)
    job = allocations.add({"id": "a", "attempt": 1, **with_input("model", OLD)})
    job.started_ms = (time.time() - age_seconds) * 1000
    files = SimpleNamespace(
        store=SimpleNamespace(has=lambda root: root == OLD),
        data_bytes_of=AsyncMock(return_value=size),
        free_bytes=AsyncMock(return_value=100),
        ensure=AsyncMock(side_effect=download_error),
    )
    leader = SimpleNamespace(next_versions=AsyncMock(return_value=[OLD, NEW], side_effect=leader_error))
    hook = NextVersions(leader, files, allocations, lambda: is_far)
    await hook.turn()
    await hook.turn()
    return [call.args[0] for call in files.ensure.call_args_list]


@pytest.mark.parametrize("error", [None, Unavailable("no node has it")])
async def test_missing_version_is_tried_once(tmp_path, error):
    assert await downloads(tmp_path, download_error=error) == [NEW]


@pytest.mark.parametrize(
    "case",
    [{"is_far": False}, {"age_seconds": 2 * SHORT_JOB_SECONDS}, {"size": 60}, {"leader_error": Refused(503, "no")}],
    ids=["near", "long job", "little space", "no leader"],
)
async def test_nothing_is_downloaded(tmp_path, case):
    assert await downloads(tmp_path, **case) == []
