"""A node's memory does not grow with the number of jobs that it has run."""

from __future__ import annotations

import asyncio
import gc
import time
import types
from collections import defaultdict, deque

import aiohttp
import pytest

from config.settings import build
from coordination.events import EventBus
from p2p.features.on_node import FEATURES
from p2p.loops import queue_maintenance
from p2p.node import Node
from p2p.raft.journal import log
from p2p.worker.disk import folder_pruning
from tests.support.nodes import overdue

JOBS, KEPT = 40, 4
SHARED = (type, types.ModuleType)  # they lead to everything else in the process


def holders_of(ids, root):
    """The number of these ids that the objects of each class hold, of all objects that `root` keeps alive."""
    length, found = len(next(iter(ids))), defaultdict(set)
    seen, todo = {}, deque([("", root)])
    while todo:
        holder, held = todo.popleft()
        if isinstance(held, str):
            if held[:length] in ids:  # alone, or at the start of a folder's name
                found[holder].add(held[:length])
        elif id(held) not in seen and not isinstance(held, SHARED):
            seen[id(held)] = held
            if isinstance(held, types.FunctionType):
                parts = held.__closure__ or ()
            else:
                parts = [*gc.get_referents(held), *(held if isinstance(held, dict) else ())]
            if type(held).__module__.startswith(("p2p", "coordination")) and not isinstance(held, tuple):
                holder = type(held).__name__
            todo += ((holder, part) for part in parts)
    return {holder: len(some) for holder, some in found.items()}


@pytest.fixture
async def node(tmp_path, monkeypatch):
    """A node whose bounded caches are tiny, and which prunes without pause."""
    monkeypatch.setattr(EventBus, "TAIL", KEPT)
    monkeypatch.setattr(log, "KEPT_ENTRIES", KEPT)
    monkeypatch.setattr("coordination.queue.state_machine.RECENT_NUMBERS", KEPT)
    monkeypatch.setattr("coordination.scheduling.failing_nodes.REMEMBERED", KEPT)
    monkeypatch.setattr(queue_maintenance, "PRUNE_SECONDS", 0.0)
    monkeypatch.setattr(folder_pruning, "PRUNE_SECONDS", 0.0)
    monkeypatch.setattr(folder_pruning, "PRUNE_CHECK_SECONDS", 0.1)
    monkeypatch.setattr("p2p.worker.folders.job_folders.YOUNGEST_SECONDS", 0.0)
    monkeypatch.setenv("P2P_CONTAINER_ENGINE", "none")
    settings = {
        "node_id": "n1",
        "host": "127.0.0.1",
        "port": 0,
        "data_dir": tmp_path / "data",
        "log_dir": tmp_path / "logs",
        "populator": {"enabled": False},
        "queue": {"keep_finished": KEPT},
        "work": {"keep_folders": KEPT},
    }
    made = Node(build(settings), FEATURES)
    try:
        await made.start()
        yield made
    finally:
        await made.stop()
        gc.unfreeze()


@pytest.mark.system
@pytest.mark.wall_clock
async def test_node_keeps_no_objects_of_deleted_jobs(node):
    ids = set()
    async with aiohttp.ClientSession(f"http://{node.cluster.address}", raise_for_status=True) as session:
        for number in range(JOBS):
            job = {"command": ["echo", str(number)], "requires": {"cpus": 0.1}}
            async with session.post("/jobs", json=job) as response:
                ids.add((await response.json())["id"])
    assert holders_of(ids, node), "the search finds the jobs that still exist"
    began = time.monotonic()
    while large := {holder: count for holder, count in holders_of(ids, node).items() if count > 3 * KEPT}:
        assert not overdue(began), large
        await asyncio.sleep(0.5)
