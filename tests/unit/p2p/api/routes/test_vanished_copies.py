"""Readers get another node's copy of a file that has vanished, and the node that has lost it repairs its own."""

from __future__ import annotations

import asyncio
import os
from dataclasses import replace

import pytest

from coordination.http.link import Links
from p2p.filestore.backup.save import NodeSource
from p2p.filestore.fetching.tree_reader import TreeReader
from p2p.filestore.freeing.job_room import _is_at
from p2p.transfer.fetching.landing import WantedTrees, land
from p2p.transfer.parts import Parts
from tests.support.patience import HUNG
from tests.unit.p2p.api.boxes import boxes
from tests.unit.p2p.api.routes.test_trees import expects, folder_of
from tests.unit.p2p.filestore.test_vanished_files import truncate

MODEL, NOTES = os.urandom(100_000), b"notes"


class Copies:
    """A tree of which the nodes a and b have a copy. Clients use a."""

    def __init__(self, nodes, folder):
        self.a, self.b, self.folder = nodes.a, nodes.b, folder
        self.source = folder_of(folder / "source", model=MODEL, notes=NOTES)
        self.tree, self.root = self.source.tree, self.source.tree.root
        for box in (self.a, self.b):
            box.cluster.ways |= {other.name: (other.address, ()) for other in (self.a, self.b)}
            box.files.store.add(self.tree, self.source.files, link=False)
        self.address = replace(self.b.files.addresses(["a"])[0], headers={})  # as a client's, which may be relayed

    def path(self, box, position=0):
        return box.files.store.object_path(self.tree.entries[position].object)

    async def repaired(self, box):
        async with asyncio.timeout(HUNG):
            while not box.files.store.has(self.root):
                await box.files.reports.due.wait()
                box.files.reports.due.clear()
        return box.files.store.verify(self.root)


@pytest.fixture
async def copies(tmp_path):
    async with boxes(tmp_path, "a b") as nodes:
        yield Copies(nodes, tmp_path)


async def fetch(copies):
    await asyncio.to_thread(land, copies.address, WantedTrees({0: copies.root}, copies.folder / "fetched"))
    return (copies.folder / "fetched/model").read_bytes()


async def back_up(copies):
    source = NodeSource(copies.address, Links())
    return (await asyncio.to_thread(source.read, copies.root, Parts(copies.tree), [0, 1]))[0]


async def download_one_file(copies):
    return (await copies.a.ask("GET", f"/trees/{copies.root}/files/model")).body


async def stream(copies):
    reader = TreeReader(copies.root, copies.a.files.store, copies.a.files.addresses(["b"]))
    return await asyncio.to_thread(reader.content, copies.tree.entries[0])


@pytest.mark.parametrize("damage", [os.unlink, truncate])
@pytest.mark.parametrize("read", [fetch, back_up, download_one_file, stream])
async def test_reader_gets_the_other_copy_and_the_node_is_repaired(copies, read, damage):
    damage(copies.path(copies.a))
    assert await read(copies) == MODEL
    assert await copies.repaired(copies.a)


async def test_backup_gets_the_other_copy_of_a_corrupt_file(copies):
    copies.path(copies.a).chmod(0o600)
    copies.path(copies.a).write_bytes(MODEL[::-1])
    assert await back_up(copies) == MODEL


async def test_copies_that_have_lost_different_files_repair_each_other(copies):
    copies.path(copies.a, 0).unlink()
    copies.path(copies.b, 1).unlink()
    assert not copies.a.files.store.check(copies.root)
    assert not copies.b.files.store.check(copies.root)
    assert await copies.repaired(copies.a)
    assert await copies.repaired(copies.b)


async def test_other_files_of_a_lost_tree_can_be_downloaded(copies):
    for box in (copies.a, copies.b):
        copies.path(box).unlink()
    assert (await copies.a.ask("GET", f"/trees/{copies.root}/files/model")).status == 404
    assert (await copies.a.ask("GET", f"/trees/{copies.root}")).body == copies.tree.raw
    assert (await copies.a.ask("GET", f"/trees/{copies.root}/parts?parts=1")).body == NOTES


async def test_second_upload_sends_the_vanished_file(copies):
    for box in (copies.a, copies.b):
        copies.path(box).unlink()
    assert (await expects(copies.a, copies.source)).body["missing"] == "0"


async def test_node_accepts_a_copy_only_once_it_has_every_file(copies):
    copies.path(copies.a).unlink()
    assert await copies.b.files.give(copies.root, "a") == ""
    assert copies.path(copies.a).read_bytes() == MODEL


async def test_no_node_gives_its_copy_up_for_one_that_has_vanished(copies):
    addresses = copies.b.files.addresses(["a"])
    assert await asyncio.to_thread(_is_at, addresses, copies.root)
    copies.path(copies.a).unlink()
    copies.a.files.repair_lost = lambda: None
    assert not await asyncio.to_thread(_is_at, addresses, copies.root)
