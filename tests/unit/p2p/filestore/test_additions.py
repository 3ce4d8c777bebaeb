import asyncio
import stat

from p2p.filestore.storing.additions import Additions, TreeAddition
from p2p.filestore.storing.store import BadPart, Store
from p2p.transfer.content import digest_of
from p2p.transfer.tree import Entry, tree_of


def addition_of(listed, given):
    entry = Entry(b"file", stat.S_IFREG | 0o644, len(listed), digest_of(listed))
    return TreeAddition(tree_of([entry]), {entry.object: given})


async def test_failure_or_cancellation_of_one_tree_does_not_affect_the_others(tmp_path):
    store = Store(tmp_path)
    additions = Additions(store, asyncio.to_thread, asyncio.create_task)
    items = [addition_of(b"a", b"a"), addition_of(b"b", b"x"), addition_of(b"c", b"c")]
    cancelled, damaged, sound = (asyncio.create_task(additions.add(item)) for item in items)
    asyncio.get_running_loop().call_soon(cancelled.cancel)
    await asyncio.wait([cancelled, damaged, sound])
    assert isinstance(damaged.exception(), BadPart)
    assert sound.exception() is None
    assert store.verify(items[2].tree.root)
