"""The room that a worker reports, and the folders that it deletes for space."""

from __future__ import annotations

import asyncio
import os
import shutil
from types import SimpleNamespace

import pytest

from config.settings import FileSettings
from coordination.scheduling.fit import Offer
from coordination.space.amounts import Space
from p2p.filestore.freeing.cleaner import StoreCleaner
from p2p.filestore.freeing.job_room import JobRoom
from p2p.filestore.storing.store import Store
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.disk.disk_guard import DiskGuard, FinishedFolders
from p2p.worker.folders.job_folders import FolderOutcomes
from tests.support.patience import HUNG

MB, GB = 1 << 20, 1 << 30


@pytest.fixture
async def node(tmp_path, monkeypatch):
    """Of its 100 GB, 1 is free and 40 are a snapshot that is needed. It has no leader to ask."""
    disk = SimpleNamespace(total=100 * GB, used=99 * GB, free=GB)
    monkeypatch.setattr(shutil, "disk_usage", lambda folder: disk)
    (folder := tmp_path / "jobs/ended.1").mkdir(parents=True)
    (folder / "model.pt").write_bytes(os.urandom(2 * MB))
    FolderOutcomes(folder.parent).note_end(folder, failed=False)
    os.utime(folder, (1, 1))
    store = Store(tmp_path / "files")
    store.content.used_bytes = 40 * GB
    files = SimpleNamespace(run=asyncio.to_thread, caches=SimpleNamespace(used_bytes=0), store=store)
    room = JobRoom(store, StoreCleaner(store, FileSettings(), set), lambda root, but: [], 256 * MB)
    logs = SimpleNamespace(load=lambda: asyncio.sleep(0), unstored=())
    allocations = Allocations("n1", Offer(node="n1"), folder.parent, 4)
    running = asyncio.create_task(DiskGuard(files, room, allocations, logs).run())
    async with asyncio.timeout(HUNG):
        while not (allocations.disk_room or running.done()):
            await asyncio.sleep(0.001)
    yield SimpleNamespace(
        free_folders=lambda size: room.free_folders(Space(size)),
        free_for_jobs=room.free_for_jobs,
        room=allocations.disk_room,
        folder=folder,
        disk=disk,
    )
    running.cancel()


async def test_room_includes_the_previous_snapshot_but_not_the_files_of_others(node):
    assert node.room == 41 * GB + 2 * MB


async def test_folders_are_deleted_only_if_that_meets_the_request(node):
    node.free_folders(30 * GB)
    assert node.folder.exists()
    node.free_folders(GB + MB)
    assert not node.folder.exists()


async def test_folders_are_deleted_below_the_reserve_even_if_that_is_not_enough(node):
    node.disk.free = 100 * MB
    node.free_folders(30 * GB)
    assert not node.folder.exists()


async def test_folders_are_deleted_before_they_stop_the_populator(node):
    node.disk.free = 300 * MB
    node.free_for_jobs()
    assert not node.folder.exists()


def test_folders_are_measured_again_only_after_a_large_write_and_when_its_job_finishes(tmp_path):
    busy = set()
    finished = FinishedFolders(
        SimpleNamespace(folder=tmp_path, folder_sizes=None, folder_outcomes=None, jobs=busy), None
    )

    def measurements(other_bytes):
        calls = []
        finished.size = lambda: calls.append(True)
        for _ in range(5):
            finished.estimate(other_bytes)
        return len(calls)

    assert measurements(50 * GB) == 2
    assert measurements(50 * GB - MB) == 0
    busy.add(("writer", 1))
    assert measurements(40 * GB) == 2
    busy.clear()
    assert measurements(40 * GB) == 2
