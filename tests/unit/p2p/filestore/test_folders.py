"""Unpacking trees into a job's private folder, and into folders that all jobs of a node share."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from pathlib import Path

import msgpack
import pytest

from p2p.filestore.storing import shared_folder
from p2p.filestore.storing.store import Missing, Store
from p2p.filestore.storing.unpack import unpack
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import tree_of
from tests.unit.p2p.transfer.trees import LARGE, bring, look, written


def odd(at: Path) -> Path:
    """Create a folder with unusual names and permissions."""
    for name in (
        b"with space",
        b"two\nlines",
        b"\xff\xfe no UTF-8",
        "größer 大".encode(),
        b"-rf",
        b"*",
        b" ",
        b"a.part",
    ):
        path = at / os.fsdecode(b"folder " + name) / os.fsdecode(name)
        path.parent.mkdir(parents=True)
        path.write_bytes(name)
    (at / "run.sh").write_bytes(b"#!/bin/sh")
    (at / "run.sh").chmod(0o755)
    (at / "secret").write_bytes(b"0")
    (at / "secret").chmod(0o400)
    (at / "large").write_bytes(LARGE)
    (at / "empty").touch()
    (at / "same").write_bytes(b"0")
    (at / "link").symlink_to("run.sh")
    (at / "dangling").symlink_to("nothing/here")
    (at / "read-only").mkdir(mode=0o555)
    (at / "read-only").chmod(0o555)
    return at


def held(store: Store, folder: Path) -> str:
    scanned = scan(folder)
    store.add(scanned.tree, scanned.files, link=False)
    return scanned.tree.root


def test_folder_round_trips_through_the_store(tmp_path: Path) -> None:
    source, store = odd(tmp_path / "source"), Store(tmp_path / "store")
    root = held(store, source)
    with store.using(root) as tree:
        unpack(tree, tmp_path / "copy", store.copy_object)
    assert look(tmp_path / "copy") == look(source)
    assert scan(tmp_path / "copy").tree.root == root
    assert stat.S_IMODE((tmp_path / "copy/read-only").stat().st_mode) == 0o555
    # A job's writes affect only its own copy.
    (tmp_path / "copy/large").write_bytes(b"new")
    assert store.verify(root)


def test_unpacking_is_atomic(tmp_path: Path) -> None:
    source, store = odd(tmp_path / "source"), Store(tmp_path / "store")
    root = held(store, source)
    store.object_path(scan(source / "same").tree.entries[0].object).unlink()
    with pytest.raises(Missing, match="gone"), store.using(root) as tree:
        unpack(tree, tmp_path / "copies/one", store.copy_object)
    assert not list((tmp_path / "copies").iterdir())
    assert not store.has(root)  # so that it is fetched again


@pytest.mark.parametrize(
    "make", [Path.mkdir, Path.touch, lambda path: path.symlink_to("nowhere")], ids=["folder", "file", "link"]
)
def test_existing_path_is_never_overwritten(tmp_path: Path, make: Callable[[Path], None]) -> None:
    make(tmp_path / "there")
    before = (tmp_path / "there").lstat()
    with pytest.raises(FileExistsError):
        unpack(tree_of([]), tmp_path / "there", lambda entry, path: None)
    assert (tmp_path / "there").lstat() == before
    assert [path.name for path in tmp_path.iterdir()] == ["there"]


def test_corrupt_file_does_not_reach_a_job(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    root = held(store, written(tmp_path / "source", {"f": b"right"}) and tmp_path / "source")
    entry = store.tree(root).entries[0]
    store.object_path(entry.object).chmod(0o644)
    store.object_path(entry.object).write_bytes(b"wrong")
    with pytest.raises(Missing, match="damaged"), store.using(root) as tree:
        unpack(tree, tmp_path / "copy", store.copy_object)
    assert not store.has(root)


def test_shared_folder_hard_links_the_objects_and_is_created_once(tmp_path: Path) -> None:
    source, store = odd(tmp_path / "source"), Store(tmp_path / "store")
    tree = store.tree(held(store, source))
    folder = store.shared_folder(tree)
    assert look(folder).keys() == look(source).keys()
    assert (folder / "large").samefile(store.object_path(scan(source / "large").tree.entries[0].object))
    made = {path: path.lstat() for path in folder.rglob("*")}
    assert store.shared_folder(tree) == folder
    assert Store(tmp_path / "store").shared_folder(tree) == folder
    assert {path: path.lstat() for path in folder.rglob("*")} == made
    for path in (folder, *folder.rglob("*")):  # an overlay takes its permissions from here
        assert path.is_symlink() or path.stat().st_mode & 0o222 == 0o200


def test_read_only_shared_folder_becomes_writable(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    written(tmp_path / "source", {"sub/f": b"content"})
    tree = store.tree(held(store, tmp_path / "source"))
    folder = store.shared_folder(tree)
    for path in (folder / "sub/f", folder / "sub", folder):
        path.chmod(path.stat().st_mode & 0o555)
    folder.with_suffix(".made").write_bytes(msgpack.packb(shared_folder._look(folder)))
    assert store.shared_folder(tree) == folder
    assert all(path.stat().st_mode & 0o200 for path in (folder / "sub/f", folder / "sub", folder))


def unlocked(path: Path) -> Path:
    """Make a path writable, as a job can if it runs as root or as the node's user."""
    path.parent.chmod(0o755)
    path.chmod(0o755 if path.is_dir() else 0o644)
    return path


MESSES: dict[str, Callable[[Path], object]] = {
    "a file more": lambda top: (unlocked(top / "sub") / "__pycache__").mkdir(),
    "a file less": lambda top: unlocked(top / "sub/f").unlink(),
    "a file replaced": lambda top: (unlocked(top / "sub/f").unlink(), (top / "sub/f").write_bytes(b"content")),
    "a folder gone": lambda top: (unlocked(top / "sub/f").unlink(), unlocked(top / "sub").rmdir()),
    "a file for a folder": lambda top: (
        unlocked(top / "sub/f").unlink(),
        unlocked(top / "sub").rmdir(),
        (top / "sub").touch(),
    ),
    "a folder for a file": lambda top: (unlocked(top / "sub/f").unlink(), (top / "sub/f/g").mkdir(parents=True)),
    "another link": lambda top: (unlocked(top / "sub"), (top / "link").unlink(), (top / "link").symlink_to("/etc")),
    "permissions": lambda top: unlocked(top / "sub").chmod(0),
    "all of it renamed": lambda top: top.rename(top.with_name("renamed")),
    "a file for all of it": lambda top: (top.rename(top.with_name("renamed")), top.touch()),
}


@pytest.mark.parametrize("mess", MESSES.values(), ids=MESSES)
def test_changes_to_a_shared_folder_are_undone_before_the_next_job(
    tmp_path: Path, mess: Callable[[Path], object]
) -> None:
    store = Store(tmp_path / "store")
    written(tmp_path / "source", {"sub/f": b"content", "g": b"g"})
    (tmp_path / "source/link").symlink_to("g")
    tree = store.tree(held(store, tmp_path / "source"))
    folder = store.shared_folder(tree)
    before, other = look(folder), (folder / "g").stat()
    mess(folder)
    assert store.shared_folder(tree) == folder
    assert look(folder) == before
    assert (folder / "g").stat().st_ino == other.st_ino
    assert stat.S_IMODE((folder / "sub").stat().st_mode) == 0o755


def test_large_folder_is_checked_in_turns_and_its_directories_on_every_use(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(shared_folder, "FILES_PER_USE", 2)
    store = Store(tmp_path / "store")
    written(tmp_path / "source", {f"sub/{name}": name.encode() for name in "abcdef"})
    tree = store.tree(held(store, tmp_path / "source"))
    folder = store.shared_folder(tree)
    (folder / "sub/f").unlink()
    os.utime(folder / "sub", (1, 1))  # the clock may not have ticked
    assert (store.shared_folder(tree) / "sub/f").exists()
    (folder / "sub/f").write_bytes(b"changed")
    with pytest.raises(Missing, match="fetched again"):
        [store.shared_folder(tree) for _ in range(3)]


def test_write_through_a_hard_link_invalidates_only_that_file(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    source = written(tmp_path / "source", {"f": b"content", "g": b"g"})
    tree = store.tree(held(store, tmp_path / "source"))
    folder = store.shared_folder(tree)
    unlocked(folder / "f").write_bytes(b"CONTENT")
    with pytest.raises(Missing, match="fetched again"):
        store.shared_folder(tree)
    assert not store.has(tree.root)
    arrival = store.receive(tree)
    assert arrival.missing_bytes == 7
    bring(arrival, source)
    arrival.finish()
    assert (store.shared_folder(tree) / "f").read_bytes() == b"content"


def test_shared_folder_left_incomplete_by_a_crash_is_rebuilt(tmp_path: Path) -> None:
    store = Store(tmp_path / "store")
    written(tmp_path / "source", {"a/f": b"f", "b": b"b"})
    tree = store.tree(held(store, tmp_path / "source"))
    half = tmp_path / f"store/folders/{tree.root}.new"
    (half / "a").mkdir(parents=True)
    (half / "wrong").touch()
    folder = store.shared_folder(tree)
    (tmp_path / f"store/folders/{tree.root}.made").write_bytes(b"half")
    assert look(store.shared_folder(tree)) == look(folder)
    assert look(folder).keys() == {"a", "a/f", "b"}
