"""A node receives each part once, and the files that arriving trees share take their space once."""

from __future__ import annotations

import asyncio
import threading
from contextlib import ExitStack

import pytest

from p2p.filestore import local_parts
from p2p.filestore.fetches import Fetches
from p2p.filestore.store import Missing, Store
from p2p.filestore.untrusted.deposits import Deposit, Proofs
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.download import Pace
from p2p.transfer.incoming import missing_once
from p2p.transfer.sending.scan import scan
from tests.support.patience import HUNG
from tests.unit.p2p.transfer.sources import serving


def content(letters):
    """A part for each letter."""
    return b"".join(letter.encode() * CHUNK_BYTES for letter in letters)


class Node:
    def __init__(self, folder, stack):
        self.folder, self.stack, self.sources, self.room = folder, stack, [], []
        self.start()

    def start(self):
        self.store = Store(self.folder / "ours")
        self.fetches = Fetches(self.store, Pace(), sources=self._sources, make_room=self.room.append, on_arrival=int)

    async def _sources(self, fetch):
        return [source.address for source in self.sources if source.tree.root == fetch.root]

    def source(self, **files):
        files = {name: content(letters) for name, letters in files.items()}
        self.sources.append(self.stack.enter_context(serving(self.folder / f"{len(self.sources)}", files)))
        return self.sources[-1]

    async def fetch(self, source):
        await asyncio.wait_for(self.fetches.wait(self.fetches.begin(source.tree.root, ())), HUNG)
        assert self.store.verify(source.tree.root)

    def begin(self, source, *numbers):
        arrival = self.store.receive(source.tree)
        local_parts.admit(self.store, arrival, self.room.append)
        for number in numbers:
            arrival.write(number, source.store.read_part(arrival.parts[number]))
        return arrival

    @property
    def received(self):
        """Parts, in bytes that the receiver has counted."""
        return self.fetches.bytes_fetched / CHUNK_BYTES


@pytest.fixture
async def node(tmp_path):
    with ExitStack() as stack:
        made = Node(tmp_path, stack)
        yield made
        await made.fetches.stop()


async def test_only_changed_parts_are_downloaded_whatever_the_file_is_called(node):
    await node.fetch(node.source(step1="abc"))
    node.start()
    await node.fetch(node.source(step2="xacb"))
    assert node.received == 1


async def test_damaged_local_part_is_downloaded(node):
    await node.fetch(old := node.source(step1="abc"))
    path = node.store.object_path(old.tree.entries[0].object)
    path.chmod(0o600)
    path.write_bytes(content("azc"))
    await node.fetch(node.source(step2="abcd"))
    assert node.received == 3 + 2


async def test_equal_parts_of_one_tree_are_downloaded_once(node):
    await node.fetch(node.source(one="aaba", two="ba"))
    assert node.received == 2


async def test_concurrent_trees_download_and_store_their_common_parts_once(node):
    trees = node.source(model="abcd"), node.source(renamed="abcd", next="abce")
    is_asked, go_on = threading.Event(), threading.Event()
    trees[0].send = lambda source, number, data: is_asked.set() or (go_on.wait(HUNG) and data)
    first = asyncio.create_task(node.fetch(trees[0]))
    assert await asyncio.to_thread(is_asked.wait, HUNG)
    claim = node.fetches._claims._claim
    node.fetches._claims._claim = lambda *arguments: go_on.set() or claim(*arguments)
    await asyncio.gather(first, node.fetch(trees[1]))
    assert node.received == 5
    assert node.store.used_bytes <= 12 * CHUNK_BYTES
    assert node.store.sweep() == 8 * CHUNK_BYTES


async def test_parts_of_a_superseded_tree_are_neither_downloaded_nor_stored_again(node):
    old, new = node.source(model="abc", other="de"), node.source(model="abc", other="df")
    node.begin(old, 0, 1, 3).written_at = 0
    arrival = node.begin(new)
    assert node.room[-1] == 3 * CHUNK_BYTES
    id = old.tree.entries[0].object
    inode = node.store.arriving(old.tree.root).path_of(id).stat().st_ino
    assert arrival.path_of(id).stat().st_ino == inode
    await node.fetch(new)
    assert node.received == 2
    await node.fetch(old)
    assert node.received == 3
    assert (node.store.object_path(id).stat().st_ino, node.store.object_path(id).stat().st_nlink) == (inode, 1)
    assert node.store.used_bytes == 7 * CHUNK_BYTES


async def test_space_for_a_shared_file_is_reserved_once(node):
    arrivals = node.begin(node.source(model="abc"), 0), node.begin(node.source(model="abc", other="d"))
    assert node.room == [3 * CHUNK_BYTES, CHUNK_BYTES]
    assert list(missing_once(arrivals)) == [2 * CHUNK_BYTES, CHUNK_BYTES]


async def test_linked_file_of_a_job_is_never_shared(node):
    source = node.source(model="ab")
    id, of_job = source.tree.entries[0].object, node.folder / "0/folder/model"
    node.store.receive(source.tree).take(id, of_job, link=True)
    of_job.write_bytes(content("zz"))
    await node.fetch(node.source(renamed="ab"))
    assert of_job.read_bytes() == content("zz")


async def test_search_does_not_grow_with_the_store(node, monkeypatch):
    monkeypatch.setattr(local_parts, "LIKELY_TREES", 1)
    for letters in ("ab", "cde", "fg", "hi"):
        await node.fetch(node.source(file=letters))
    read, tree = [], node.store.tree
    monkeypatch.setattr(node.store, "tree", lambda root: read.append(root) or tree(root))
    arrival = node.begin(node.source(file="cxi"))
    assert local_parts.fill(node.store, arrival, bool)
    assert (len(read), arrival.missing()) == (2, [1])


async def test_untrusted_node_gets_no_part_by_its_digest(node):
    await node.fetch(node.source(private="ab"))
    await node.fetch(node.source(own="cd"))
    guess, proofs = node.source(file="acx"), Proofs()
    proofs.add([scan(node.folder / "1/folder").tree.entries[0].content[:32]])
    deposit = Deposit(node.store, guess.tree, proofs)
    local_parts.fill(node.store, deposit.arrival, bool, proofs)
    assert deposit.missing() == deposit.arrival.missing() == [0, 2]
    local_parts.fill(node.store, deposit.arrival, bool)
    deposit.write([2], content("x"))
    with pytest.raises(Missing):
        deposit.finish()


async def test_copying_that_is_stopped_early_continues_with_the_next_call(node):
    """A client's request must be answered within seconds, however large the file is."""
    await node.fetch(node.source(step1="ab"))
    arrival = node.begin(node.source(step2="abc"))
    assert [local_parts.fill(node.store, arrival, lambda: True) for _ in range(3)] == [False, False, True]
    assert arrival.missing() == [2]
