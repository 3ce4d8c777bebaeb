"""A rescan skips unchanged files and always reads changed ones."""

from __future__ import annotations

import mmap
import os
import sys
import time
from pathlib import Path

import msgpack
import pytest

from p2p.transfer.sending import scan as scanning
from p2p.transfer.sending.remembered import RememberedFolder
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import Tree

OLD = time.time() - 100


class Watched:
    """A folder whose file reads are recorded. `later_ns` advances the clock to make its files look old."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder, self.cache, self.read = path / "folder", path / "cache", list[bytes]()
        self.later_ns = 0
        self.folder.mkdir()
        clock, original = time.time_ns, scanning._read
        monkeypatch.setattr(time, "time_ns", lambda: clock() + self.later_ns)

        def read(path: bytes, name: bytes, status: os.stat_result) -> object:
            self.read.append(name)
            return original(path, name, status)

        monkeypatch.setattr(scanning, "_read", read)

    def scan(self) -> tuple[Tree, list[bytes]]:
        """Return the tree and the files that were read."""
        self.read.clear()
        tree = scan(self.folder, remembered=RememberedFolder(self.folder, self.cache)).tree
        return tree, sorted(self.read)


@pytest.fixture
def watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Watched:
    folder = Watched(tmp_path, monkeypatch)
    for name in ("a", "b"):
        (folder.folder / name).write_text(name)
    folder.later_ns = 10_000_000_000
    return folder


def test_only_changed_files_are_read_again(watched: Watched) -> None:
    first, read = watched.scan()
    assert read == [b"a", b"b"]
    assert watched.scan() == (first, [])
    (watched.folder / "b").write_text("c")
    os.utime(watched.folder / "b", (OLD, OLD))  # as when extracting an archive; the ctime still changes
    second, read = watched.scan()
    assert (second.root != first.root, read) == (True, [b"b"])


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_write_through_a_memory_map_is_noticed(watched: Watched) -> None:
    with (watched.folder / "a").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:] = b"1"
        watched.scan()
        mapped[:] = b"2"
    assert watched.scan()[0] == scan(watched.folder).tree
    assert watched.scan()[1] == []


def test_recently_changed_files_are_read_again(watched: Watched) -> None:
    watched.later_ns = 0
    watched.scan()
    assert watched.scan()[1] == [b"a", b"b"]


def test_corrupt_or_read_only_cache_is_tolerated(watched: Watched) -> None:
    first, _ = watched.scan()
    (remembered,) = watched.cache.iterdir()
    for damage in (b"", b"\x93", b"\x92\x02\x90"):
        remembered.write_bytes(damage)
        assert watched.scan() == (first, [b"a", b"b"])
    watched.cache.chmod(0o500)
    assert watched.scan()[0] == first


def test_cache_of_a_release_that_trusted_mapped_files_is_ignored(watched: Watched) -> None:
    watched.scan()
    (remembered,) = watched.cache.iterdir()
    _, digests = msgpack.unpackb(remembered.read_bytes())
    remembered.write_bytes(msgpack.packb((1, digests)))
    assert watched.scan()[1] == [b"a", b"b"]
