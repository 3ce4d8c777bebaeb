"""Which files a node deletes, which it keeps, and how it detects corruption."""

from __future__ import annotations

import asyncio
import errno
import shutil
import time
from collections.abc import Collection
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from config.settings import FileSettings
from coordination.errors import Refused
from coordination.space.node_plan import YOUNG_SECONDS
from p2p.filestore.freeing import cleaner
from p2p.filestore.freeing.cleaner import SETTLED_SECONDS, StoreCleaner
from p2p.filestore.freeing.job_use import NO_JOBS
from p2p.filestore.freeing.space import FileSpace
from p2p.filestore.presence import PresenceCheck
from p2p.filestore.storing.store import Store
from p2p.loops.file_keeper import FileKeeperLoop
from tests.support.patience import HUNG
from tests.unit.p2p.transfer.trees import kept, written

HOUR = 3600.0


class KeptStore:
    """A store and its cleaner, with a fake leader and a manual clock. Files may use up to `room` bytes."""

    def __init__(self, folder: Path, *, room: float = 1e9, hours: float = 24) -> None:
        self.folder, self.store = folder, Store(folder / "store")
        self.needed: set[str] = set()
        self.leads, self.later = True, 0.0
        share = room / shutil.disk_usage(folder).total
        settings = FileSettings(disk_share=share, keep_unused_hours=hours)
        self.cleaner = StoreCleaner(self.store, settings, self.ask, now=lambda: time.time() + self.later)

    def ask(self, roots: Collection[str]) -> set[str]:
        if not self.leads:
            raise Refused(503, "nobody leads")
        return self.needed.intersection(roots)

    def settle(self) -> None:
        """Simulate a leader that has been responding for a while."""
        self.cleaner.tidy()
        self.later += SETTLED_SECONDS

    def add(self, name: str, size: int = 1_000) -> str:
        return kept(self.store, self.folder / name, {"f": name.encode() * (size // len(name))})

    def roots(self) -> set[str]:
        return {held.root for held in self.store.held()}


def test_unneeded_tree_is_deleted_after_the_retention_period(tmp_path: Path) -> None:
    node = KeptStore(tmp_path)
    needed, unneeded = node.add("a"), node.add("b")
    node.needed = {needed}
    node.later = 23 * HOUR
    node.settle()
    assert node.cleaner.tidy() == 0
    node.later = 25 * HOUR
    node.settle()
    assert node.cleaner.tidy() == 1
    assert node.roots() == {needed}
    assert unneeded not in node.roots()
    assert node.store.used_bytes == 1_000


def test_recent_tree_is_kept_even_with_zero_retention(tmp_path: Path) -> None:
    node = KeptStore(tmp_path, room=1_500, hours=0)
    young = node.add("a")
    node.settle()
    assert node.cleaner.tidy() == 0
    with pytest.raises(OSError, match="within the last hour"):
        node.cleaner.make_room(1_000)
    assert node.roots() == {young}


def test_nothing_is_deleted_without_a_leader_or_in_its_first_minute(tmp_path: Path) -> None:
    node = KeptStore(tmp_path, room=1_500)
    node.add("a")
    node.later, node.leads = 100 * HOUR, False
    with pytest.raises(Refused):
        node.cleaner.tidy()
    with pytest.raises(OSError, match="no leader") as refused:
        node.cleaner.make_room(1_000)
    assert refused.value.errno == errno.ENOSPC
    node.leads = True  # undelivered results may still need files
    assert node.cleaner.tidy() == 0
    with pytest.raises(OSError, match="not yet known"):
        node.cleaner.make_room(1_000)
    node.later += SETTLED_SECONDS
    assert node.cleaner.tidy() == 1


def test_least_recently_used_trees_are_evicted_first(tmp_path: Path) -> None:
    node = KeptStore(tmp_path, room=4_500)
    roots = [node.add(name) for name in "abcd"]
    node.later = YOUNG_SECONDS + 60
    node.needed = {roots[0]}
    node.store.touch(roots[1])
    node.settle()
    node.cleaner.make_room(400)
    assert node.roots() == set(roots)  # there was enough space
    node.cleaner.make_room(1_000)
    assert node.roots() == {roots[0], roots[1], roots[3]}
    with pytest.raises(OSError, match="4\\.5 MB") as refused:
        node.cleaner.make_room(4_500_000)
    assert refused.value.errno == errno.ENOSPC
    assert "no room for 4.5 MB of files on this node: 3,500 bytes are free" in str(refused.value)
    assert roots[0] in node.roots()


def test_files_over_their_disk_share_are_evicted_early(tmp_path: Path) -> None:
    node = KeptStore(tmp_path, room=2_500)
    roots = [node.add(name) for name in "abc"]
    node.later = YOUNG_SECONDS + 60
    node.settle()
    assert node.cleaner.tidy() == 1
    assert node.roots() == set(roots[1:])


def test_space_is_reserved_for_transfers_in_progress(tmp_path: Path) -> None:
    node = KeptStore(tmp_path, room=10_000)
    source = written(tmp_path / "source", {"f": b"f" * 6_000, "g": b"g"})
    arrival = node.store.receive(source.tree)
    node.cleaner.make_room(arrival.missing_bytes)
    arrival.write(next(number for number in arrival.missing() if arrival.parts[number].length == 1), b"g")
    node.cleaner.make_room(arrival.missing_bytes)  # a resumed transfer is not counted twice
    with pytest.raises(OSError, match="on their way"):
        node.cleaner.make_room(6_001)


def test_scrub_reads_everything_within_a_week_across_restarts_and_finds_corruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cleaner, "READ_BYTES_PER_SECOND", 1e12)
    node = KeptStore(tmp_path)
    roots = [node.add(name) for name in "abcdefgh"]
    bad = node.store.tree(roots[5]).entries[0].object
    node.store.object_path(bad).chmod(0o644)
    node.store.object_path(bad).write_bytes(b"F" * 1_000)
    read, lost = 0, set[str]()
    for _ in range(8):
        again = KeptStore(tmp_path)  # a restart
        again.cleaner.tidy()
        read += again.cleaner.read_on(7 * 24 * HOUR / 8)
        lost |= again.store.lost
    assert read == 8_000
    assert lost == {roots[5]}
    assert not Store(tmp_path / "store").has(roots[5])


async def test_loop_queries_the_leader_and_refetches_incomplete_trees(tmp_path: Path) -> None:
    node = KeptStore(tmp_path)
    root = node.add("a")
    fetched: list[str] = []

    async def needed_files(roots: list[str]) -> set[str]:
        return set(roots)

    async def run(work: Any, *arguments: Any) -> Any:
        return await asyncio.to_thread(work, *arguments)

    files: Any = SimpleNamespace(
        archive=None,
        store=node.store,
        settings=FileSettings(),
        leader=SimpleNamespace(needed_files=needed_files),
        run=run,
        on_change=lambda: None,
        presence=PresenceCheck(node.store),
        repair_lost=lambda: fetched.extend(node.store.lost),
    )
    files.space = FileSpace(files, NO_JOBS, None, reserve_bytes=0)
    loop = FileKeeperLoop(files)
    node.store.object_path(node.store.tree(root).entries[0].object).unlink()
    async with asyncio.timeout(HUNG):
        await loop.run_once()
        assert fetched == [root]
        assert loop.errors == 0

        async def nobody(roots: list[str]) -> set[str]:
            raise Refused(503, "nobody leads")

        files.leader.needed_files = nobody
        await loop.run_once()
    assert loop.errors == 1
    assert loop.last_error == "Refused: nobody leads"
    files.space.cleaner.make_room(1_000)


def test_space_is_lacking_only_if_unneeded_trees_cannot_free_it(tmp_path: Path) -> None:
    node = KeptStore(tmp_path, room=3_100)
    node.needed = {node.add(name) for name in "abc"}
    assert node.cleaner.report().lacking.bytes == pytest.approx(210, abs=2)
    with pytest.raises(OSError, match="no room"):
        node.cleaner.make_room(1_000)
    assert node.cleaner.report().lacking.bytes == pytest.approx(900, abs=2)
    node.needed.pop()
    assert node.cleaner.report().lacking.bytes == 0
