"""Open connections see a patch at their next query, and never a part of it."""

import random
import sqlite3
import time
from contextlib import ExitStack, closing, suppress

import pytest

from p2p.features.components.sqlite.committed import HEADER_BYTES, Busy
from p2p.features.components.sqlite.in_place import locked
from tests.unit.p2p.features.components.sqlite.jobs import SCHEMA, SEEDS, SPILL, content

both_modes = pytest.mark.parametrize("mode", ["wal", "delete"])


def patch(copy, data):
    old = copy.read_bytes()
    blocks = [(offset, data[offset : offset + 777]) for offset in range(0, len(data), 777)]
    changed = [(offset, block) for offset, block in blocks if old[offset : offset + 777] != block]
    with locked(bytes(copy)) as held:
        held.patch(len(data), iter([*reversed(changed), (0, data[:HEADER_BYTES])]))
    assert copy.read_bytes()[HEADER_BYTES:] == data[HEADER_BYTES:]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("source_mode", ["wal", "delete"])
@both_modes
def test_open_readers_see_each_patch(start, source, copy, source_mode, mode, seed):
    chance = random.Random(f"{source_mode} {mode} {seed}")
    page_size = chance.choice([512, 4096, 65536])
    writer = start(source, f"pragma page_size = {page_size}", f"pragma journal_mode = {source_mode}", *SCHEMA)
    copy.write_bytes(content(source))
    readers = [
        start(copy, f"pragma journal_mode = {mode}", "check"),
        start(copy, "pragma mmap_size = 100000000", "check"),
        start(copy, "check", mode="ro"),
    ]
    count = 0
    for _ in range(12 if seed else 3):
        later = writer.run(f"write {chance.random()}")
        data = content(source)
        active = chance.choice(readers)
        active.send(chance.choice(["check", "check", "reconnect"]))
        time.sleep(chance.random() * 0.001)  # chooses the point of the interruption
        is_patched = False
        with suppress(Busy), ExitStack() as stack:
            if chance.randrange(2):
                stack.enter_context(active.stopped())
            patch(copy, data)
            is_patched = True
        assert active.receive() in (count, later)
        if not is_patched:
            patch(copy, data)
        count = later
        assert [reader.run("check") for reader in readers] == [count] * 3
    assert start(copy).run("pragma journal_mode") == [[mode]]


@both_modes
def test_reader_sees_another_schema_that_has_the_same_counters(start, source, copy, mode):
    start(source, f"pragma journal_mode = {mode}", "create table t as select 1 as a, 2 as b")
    reader = start(copy, f"pragma journal_mode = {mode}", "create table t as select 3 as b, 4 as a")
    assert reader.run("pragma wal_checkpoint(truncate)", "select a from t") == [[4]]
    patch(copy, content(source))
    assert reader.run("select a from t") == [[1]]


@both_modes
def test_copy_grows_and_shrinks_under_the_connection_that_created_it(start, source, copy, mode):
    writer = start(source, *SCHEMA, "create table big as select zeroblob(100000)")
    reader = start(copy, f"pragma journal_mode = {mode}", *SCHEMA, "pragma wal_checkpoint(truncate)")
    patch(copy, content(source))
    assert reader.run("pragma mmap_size = 100000000", "check") == 0
    writer.run("drop table big", "vacuum")
    patch(copy, content(source))
    assert reader.run("write 1") == reader.run("check")


@pytest.mark.parametrize("is_empty", [False, True])
@both_modes
def test_interrupted_patch_can_be_repeated(start, source, copy, mode, is_empty):
    writer = start(source, "pragma page_size = 1024", f"pragma journal_mode = {mode}", *SCHEMA)
    copy.write_bytes(b"" if is_empty else content(source))
    reader = start(copy, "select * from sqlite_master")
    count = writer.run("write 1")
    data = content(source)

    def interrupted():
        yield 0, data[:2000]
        raise InterruptedError

    with pytest.raises(InterruptedError), locked(bytes(copy)) as held:
        held.patch(len(data), interrupted())
    for _ in range(2):
        patch(copy, data)
        assert reader.run("check") == count


@pytest.mark.parametrize("begin", ["begin", "begin immediate"])
@both_modes
def test_open_transaction_is_busy(start, copy, mode, begin):
    follower = start(copy, f"pragma journal_mode = {mode}", *SCHEMA, begin, "select * from total")
    with pytest.raises(Busy), locked(bytes(copy)):
        pass
    follower.run("commit")
    with locked(bytes(copy)) as held:
        assert held.has_own_commits == (mode == "wal")


@both_modes
def test_locks_survive_when_the_node_closes_the_same_file(start, copy, mode):
    start(copy, f"pragma journal_mode = {mode}", *SCHEMA)
    with locked(bytes(copy)), closing(sqlite3.connect(copy, timeout=0)) as database:
        copy.read_bytes()
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            database.execute("select * from total")


@both_modes
def test_side_file_of_a_killed_follower_prevents_a_patch(start, copy, mode):
    start(copy, f"pragma journal_mode = {mode}", *SCHEMA, "write 1", "write 2", *SPILL).kill()
    with pytest.raises(Busy, match="of its own"):
        patch(copy, content(copy))


@pytest.mark.parametrize("setting", ["page_size = 512", "encoding = 'utf-16'"])
def test_incompatible_content_changes_nothing(start, source, copy, setting):
    start(source, f"pragma {setting}", *SCHEMA)
    start(copy, *SCHEMA)
    before = copy.read_bytes()
    with pytest.raises(Busy, match="another"):
        patch(copy, content(source))
    assert copy.read_bytes() == before
