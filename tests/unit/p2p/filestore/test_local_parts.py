"""A node receives each part once, and the files that arriving trees share take their space once."""

from __future__ import annotations

import asyncio
import threading
from contextlib import ExitStack

import pytest

from p2p.filestore.fetching import local_parts
from p2p.filestore.fetching.fetches import Fetches
from p2p.filestore.fetching.priorities import Priority
from p2p.filestore.freeing.cleaner import COMING_SECONDS
from p2p.filestore.storing.store import Missing, Store
from p2p.filestore.untrusted.deposits import Deposit, Proofs
from p2p.transfer import incoming
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.download import BandwidthLimit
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
        self.fetches = Fetches(
            self.store, BandwidthLimit(), sources=self._sources, make_room=self.room.append, on_arrival=int
        )

    async def _sources(self, fetch):
        return [source.address for source in self.sources if source.tree.root == fetch.root]

    def source(self, **files):
        files = {name: content(letters) for name, letters in files.items()}
        self.sources.append(self.stack.enter_context(serving(self.folder / f"{len(self.sources)}", files)))
        return self.sources[-1]

    async def fetch(self, source, priority=Priority.NORMAL):
        await asyncio.wait_for(self.fetches.wait(self.fetches.begin(source.tree.root, ()), priority), HUNG)
        assert self.store.verify(source.tree.root)

    async def hold_up(self, source, priority=Priority.NORMAL, *, at=0):
        """Starts a fetch whose source stops before part `at`, until another fetch waits for it."""
        is_asked, self.go_on, ahead_of = threading.Event(), threading.Event(), self.fetches._ahead_of

        def send(source, number, data):
            if number == at:
                is_asked.set()
                assert self.go_on.wait(HUNG)
            return data

        source.send = send
        task = asyncio.create_task(self.fetch(source, priority))
        assert await asyncio.to_thread(is_asked.wait, HUNG)
        self.fetches._ahead_of = lambda fetch: (ahead_of(fetch), self.go_on.set())[0]
        return task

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
    first = await node.hold_up(trees[0])
    await asyncio.gather(first, node.fetch(trees[1]), node.fetch(node.source(third="abcd")))
    assert node.received == 5
    assert node.store.used_bytes == sum(node.room) == 8 * CHUNK_BYTES


async def test_restore_takes_over_the_file_of_a_repair(node):
    old, new = node.source(model="abcdef", other="gh"), node.source(model="abcdef")
    repair = await node.hold_up(old, Priority.REPAIR)
    await asyncio.gather(repair, node.fetch(new))
    assert (sorted(old.sent), sorted(new.sent)) == ([0, 1, 6, 7], [2, 3, 4, 5])
    assert node.store.used_bytes == 8 * CHUNK_BYTES


async def test_cancelled_fetch_leaves_its_file_and_its_space_at_once(node):
    old, new = node.source(model="abc", other="de"), node.source(model="abc")
    cancelled = await node.hold_up(old, at=2)
    cancelled.cancel()
    await asyncio.wait([task := node.fetches._under_way[old.tree.root].task])
    assert task.cancelled()
    await node.fetch(new)
    assert (new.sent, node.room[-1]) == ([2], CHUNK_BYTES)
    node.store.sweep()
    assert [arrival.written_at for arrival in node.store.arrivals()] == [0]
    node.store.sweep(abandoned_seconds=COMING_SECONDS)
    assert not node.store.arrivals()


async def test_part_that_is_written_while_its_file_is_taken_over_stays_missing(node, monkeypatch):
    source = node.source(model="abc")
    old, new = node.begin(source, 0), node.begin(node.source(renamed="abc"))
    monkeypatch.setattr(incoming, "write_behind", lambda *_: new.take_over(source.tree.entries[0].object, old))
    old.write(1, content("b"))
    assert (sorted(old.missing()), new.missing()) == ([0, 1, 2], [2])


async def test_parts_of_a_superseded_tree_are_neither_downloaded_nor_stored_again(node):
    old, new = node.source(model="abc", other="de"), node.source(model="abc", other="df")
    node.begin(old, 0, 1, 3).touched_at = 0
    id = old.tree.entries[0].object
    inode = node.store.arriving(old.tree.root).path_of(id).stat().st_ino
    await node.fetch(new)
    assert (node.received, node.room[-1]) == (2, 3 * CHUNK_BYTES)
    await node.fetch(old)
    assert node.received == 3
    assert (node.store.object_path(id).stat().st_ino, node.store.object_path(id).stat().st_nlink) == (inode, 1)
    assert node.store.used_bytes == 7 * CHUNK_BYTES


async def test_linked_file_of_a_job_is_never_shared(node):
    source = node.source(model="ab")
    id, of_job = source.tree.entries[0].object, node.folder / "0/folder/model"
    arrival = node.store.receive(source.tree)
    arrival.path_of(id).hardlink_to(of_job)
    arrival.touched_at = 0
    of_job.chmod(0o644)
    of_job.write_bytes(content("zz"))
    await node.fetch(node.source(renamed="ab"))
    assert of_job.read_bytes() == content("zz")
    assert arrival.path_of(id).samefile(of_job)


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
