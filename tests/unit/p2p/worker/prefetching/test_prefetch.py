"""What a node does with a hint, and the copies that it makes ahead of a job."""

from __future__ import annotations

import asyncio
import threading

import pytest

from coordination.leader.placing.next_hosts import Hint
from coordination.scheduling.fit import Offer
from p2p.filestore.fetching.fetches import Fetches
from p2p.filestore.storing.store import Missing, Store
from p2p.transfer.download import BandwidthLimit
from p2p.transfer.sending.scan import scan
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.hooks import WorkerHooks
from p2p.worker.prefetching import prefetch
from p2p.worker.prefetching.prefetch import Prefetcher
from tests.unit.p2p.transfer.sources import Source, sources


class Node:
    """A node with a real store and real downloads from `source`."""

    def __init__(self, folder, source):
        self.source, self.tree, self.free, self.caches = source, source.tree, 1 << 40, None
        self.store, self.jobs, self.leader = Store(folder / "files"), folder / "jobs", self
        self.fetches = Fetches(self.store, BandwidthLimit(), sources=self._sources, make_room=int, on_arrival=int)
        self.listed, self.run, self.asked = self.store.tree, asyncio.to_thread, asyncio.Event()
        self.jobs.mkdir()
        here = Allocations("n1", Offer(node="n1", cpus=1), self.jobs, 9)
        self.prefetcher = Prefetcher(None, self, self, here, WorkerHooks())

    async def _sources(self, fetch):
        self.asked.set()
        return [self.source.address]

    async def holders(self, roots):
        return {root: ["source"] for root in roots}

    async def data_bytes_of(self, root):
        return (await self.listed_anywhere(root)).size

    async def listed_anywhere(self, root):
        return self.tree

    async def free_bytes(self):
        return self.free

    async def ensure(self, root):
        await self.fetches.wait(self.fetches.begin(root, ()))

    async def input_roots(self, job):
        return {}

    async def hint(self, *suspected):
        job = {"id": "job", "attempt": 2, "snapshots": [{"members": [{"root": self.tree.root}]}]}
        await self.prefetcher._follow([Hint(job, suspected)])
        return self.prefetcher._current["job"][1]

    def ready(self):
        return {path.stat().st_ino for path in self.store.folder.glob("ready/*")}


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(prefetch, "REUSED_BYTES", 0)
    with sources(tmp_path, "source") as (source,):
        made = Node(tmp_path, source)
        yield made
        await made.fetches.stop()


async def test_job_gets_the_prefetched_copy_and_unused_ones_are_deleted(node, tmp_path, monkeypatch):
    await (await node.hint())
    ready, entry = node.ready(), next(entry for entry in node.tree.entries if entry.size)
    assert not any(node.jobs.iterdir())
    targets = [tmp_path / "on the host", node.jobs / "first", node.jobs / "second"]
    for target in targets:
        node.store.copy_object(entry._replace(mode=0o640), target)
    assert [target.stat().st_ino in ready for target in targets] == [False, True, False]
    assert len({(target.read_bytes(), target.stat().st_mode, target.stat().st_nlink) for target in targets}) == 1

    monkeypatch.setattr(prefetch, "LINGER_SECONDS", 0)
    await node.prefetcher._follow([])
    assert not node.ready()


async def test_download_stops_when_the_hint_is_withdrawn(node, monkeypatch):
    node.source.send = Source.hang
    await node.hint()
    await node.asked.wait()
    monkeypatch.setattr(prefetch, "LINGER_SECONDS", 0)
    await node.prefetcher._follow([])
    assert not node.fetches.left


@pytest.mark.parametrize(("suspected", "share", "why"), [(["source"], 100, "no node that responds"), ([], 1.5, "free")])
async def test_nothing_is_fetched_from_a_suspected_node_or_into_scarce_space(node, caplog, suspected, share, why):
    node.free = int(node.tree.size * share)
    await (await node.hint(*suspected))
    assert not node.asked.is_set()
    assert why in caplog.text


def test_copy_of_a_corrupt_object_is_not_given_to_a_job(tmp_path):
    (tmp_path / "file").write_text("good")
    store, scanned = Store(tmp_path / "files"), scan(tmp_path / "file")
    store.add(scanned.tree, scanned.files, link=False)
    (entry,) = scanned.tree.entries
    store.object_path(entry.object).chmod(0o600)
    store.object_path(entry.object).write_text("evil")
    with pytest.raises(Missing):
        store.ready.make(scanned.tree, tmp_path, threading.Event())
    with pytest.raises(Missing):
        store.copy_object(entry, tmp_path / "copy")
