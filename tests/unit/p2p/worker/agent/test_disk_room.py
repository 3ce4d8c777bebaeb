"""The room that a worker reports, and the folders that it deletes for space."""

from __future__ import annotations

import asyncio
import os
import shutil
from types import SimpleNamespace

import pytest

from coordination.scheduling.fit import Offer
from p2p.worker.agent.disk_room import DiskRoom
from p2p.worker.allocations import Allocations
from tests.support.patience import HUNG

MB, GB = 1 << 20, 1 << 30


@pytest.fixture
async def node(tmp_path, monkeypatch):
    """Of its 100 GB, 1 is free and 40 are a snapshot that is needed. It has no leader to ask."""
    disk = SimpleNamespace(total=100 * GB, free=GB)
    monkeypatch.setattr(shutil, "disk_usage", lambda folder: disk)
    (folder := tmp_path / "jobs/ended.1").mkdir(parents=True)
    (folder / "model.pt").write_bytes(os.urandom(2 * MB))
    os.utime(folder, (1, 1))
    files = SimpleNamespace(run=asyncio.to_thread, caches=None, free_disk=int, measure_space=lambda: disk.free)
    files.store = SimpleNamespace(folder=tmp_path, used_bytes=40 * GB)
    files.settings = SimpleNamespace(disk_share=0.5)
    logs = SimpleNamespace(load=lambda: asyncio.sleep(0), unstored=())
    allocations = Allocations("n1", Offer(node="n1"), folder.parent, 4)
    running = asyncio.create_task(DiskRoom(files, allocations, logs, 256 * MB).run())
    async with asyncio.timeout(HUNG):
        while not (allocations.disk_room or running.done()):
            await asyncio.sleep(0.001)
    yield SimpleNamespace(files=files, room=allocations.disk_room, folder=folder, disk=disk)
    running.cancel()


async def test_room_includes_the_previous_snapshot_but_not_the_files_of_others(node):
    assert node.room == 41 * GB + 2 * MB


async def test_folders_are_deleted_only_if_that_meets_the_request(node):
    node.files.free_disk(30 * GB)
    assert node.folder.exists()
    node.files.free_disk(GB + MB)
    assert not node.folder.exists()


async def test_folders_are_deleted_below_the_reserve_even_if_that_is_not_enough(node):
    node.disk.free = 100 * MB
    node.files.free_disk(30 * GB)
    assert not node.folder.exists()
