"""Small trees move between two stores in a bundle."""

import os

import pytest

from p2p.filestore.copying import bundles
from p2p.filestore.storing.store import Store
from p2p.transfer.sending.scan import scan


@pytest.fixture
def source(tmp_path):
    return Store(tmp_path / "source")


@pytest.fixture
def target(tmp_path):
    return Store(tmp_path / "target")


def add(store, name, content, mode=0o644):
    (folder := store.folder.parent / name).mkdir()
    (folder / name).write_bytes(content)
    (folder / name).chmod(mode)
    (folder / "common").write_text("in every tree")
    scanned = scan(folder)
    store.add(scanned.tree, scanned.files, link=False)
    return scanned.tree.root


def copy(source, target, roots):
    bundles.unpack(target, bundles.pack(source, roots), roots, lambda size: None)
    return {held.root for held in Store(target.folder).held() if target.verify(held.root)}


def test_a_bundle_is_stored_without_a_flush_per_tree(source, target, monkeypatch):
    roots = [add(source, f"f{n}", str(n).encode()) for n in range(60)]
    flushes = []
    monkeypatch.setattr("p2p.filestore.storing.flush.unwritten_bytes", lambda: 0)
    monkeypatch.setattr(os, "fsync", flushes.append)
    assert copy(source, target, roots) == set(roots)
    assert len(flushes) == 1
    assert list((target.folder / "incoming").iterdir()) == []


def test_large_absent_and_corrupt_trees_are_left_out(source, target):
    large, corrupt = add(source, "large", bytes(bundles.SMALL_BYTES + 1)), add(source, "corrupt", b"before")
    intact = add(source, "empty", b"")
    path = source.object_path(next(entry.object for entry in source.tree(corrupt).entries if entry.path == b"corrupt"))
    path.chmod(0o600)
    path.write_bytes(b"after")
    assert copy(source, target, [large, corrupt, "0" * 64, intact]) == {intact}


def test_content_shared_with_a_script_is_executable(source, target):
    script, text = add(source, "script", b"same", 0o755), add(source, "text", b"same")
    copy(source, target, [script, text])
    entry = next(entry for entry in target.tree(script).entries if entry.path == b"script")
    assert target.object_path(entry.object).stat().st_mode & 0o100


@pytest.mark.parametrize("bundle", [b"", b"\x01", b"\x91\x01", b"\x91\x92\xc4\x01x\xc4\x01y", b"\x91\x92\x01\xc4\x01y"])
def test_a_malformed_bundle_adds_nothing(target, bundle):
    bundles.unpack(target, bundle, ["0" * 64], lambda size: None)
    assert target.held() == []


def test_a_tree_that_was_not_requested_is_ignored(source, target):
    bundles.unpack(target, bundles.pack(source, [add(source, "other", b"1")]), ["0" * 64], lambda size: None)
    assert target.held() == []
