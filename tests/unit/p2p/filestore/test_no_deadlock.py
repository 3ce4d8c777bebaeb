"""Two nodes that send each other many trees do not deadlock: local disk reads never wait for outgoing requests."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from typing import Any

import pytest

from config.settings import FileSettings
from p2p.filestore.fetching.fetches import Fetches
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Store
from tests.support.patience import HUNG
from tests.unit.p2p.filestore.test_node_files import Cluster, Leader


@pytest.mark.parametrize("work", ["asks others to take copies", "fetches", "does both"])
async def test_disk_reads_proceed_while_all_transfers_are_blocked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, work: str
) -> None:
    go_on, begun = threading.Event(), list[object]()

    def wait(*arguments: object) -> dict[str, bool]:
        begun.append(arguments)
        go_on.wait(HUNG)
        return {"has": True, "left": 0, "took": 0}

    monkeypatch.setattr(NodeFiles, "_post", wait)
    monkeypatch.setattr(Fetches, "_download", wait)
    cluster: Any = Cluster()
    leader: Any = Leader()
    cluster.put("n2")
    files = NodeFiles(Store(tmp_path), cluster, leader, FileSettings(), node="n1", here="", token=None, tls=None)
    waiting = []
    for n in range(100):
        if work != "fetches":
            waiting.append(asyncio.create_task(files.give(f"{n:064x}", "n2")))
        if work != "asks others to take copies":
            waiting.append(asyncio.create_task(files.ensure(f"{n:064x}")))
    for _ in range(10):  # until every task is queued for a thread
        await asyncio.sleep(0)
    try:
        async with asyncio.timeout(HUNG / 2):
            assert await files.run(files.store.held) == []
    finally:
        go_on.set()
        await asyncio.gather(*waiting)
        await files.stop()
    assert len(begun) >= 100
