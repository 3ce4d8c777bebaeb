"""An archive gives the folder that it was made from, and nothing outside it."""

import gzip
import io
import os
import subprocess
import tarfile
import tracemalloc

import pytest

from p2p.transfer.sending import tar_archive
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import BadTree


def archive_of(*members):
    """Each member is (name, type, link target)."""
    raw = io.BytesIO()
    with tarfile.open(fileobj=raw, mode="w") as archive:
        for name, type, target in members:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = type, target
            archive.addfile(member)
    return raw.getvalue()


def file(name):
    return name, tarfile.REGTYPE, ""


@pytest.fixture
def top(tmp_path):
    (tmp_path / "top").mkdir()
    return tmp_path / "top"


@pytest.mark.parametrize("arguments", ["-c .", "-cz *", "-c --format=pax .", "-cS . game"])
def test_unpacked_folder_has_the_tree_of_the_original(tmp_path, top, arguments):
    (game := tmp_path / "source/game").mkdir(parents=True)
    (game / "empty").mkdir()
    (game / "play").write_text("#!/bin/sh\n")
    (game / "play").chmod(0o755)
    (game / ("züge " * 30)).write_text("long name")
    (game / "link").symlink_to("play")
    os.link(game / "play", game / "same")
    raw = subprocess.check_output(["sh", "-c", f"tar -f - {arguments}"], cwd=game.parent)
    assert tar_archive.is_archive(raw)
    tar_archive.unpack(raw, top)
    assert scan(top).tree.root == scan(game.parent).tree.root


@pytest.mark.parametrize(
    "members",
    [
        [file("../outside")],
        [("up", tarfile.SYMTYPE, ".."), file("up/outside")],
        [("copy", tarfile.LNKTYPE, "../outside")],
        [("up", tarfile.SYMTYPE, ".."), ("copy", tarfile.LNKTYPE, "up/outside")],
    ],
)
def test_member_outside_the_folder_is_rejected(top, members):
    (outside := top.parent / "outside").write_text("kept")
    with pytest.raises(BadTree, match="leads out"):
        tar_archive.unpack(archive_of(*members), top)
    assert (outside.read_text(), outside.stat().st_nlink) == ("kept", 1)


def test_file_replaces_a_link_of_its_name(top):
    members = ("a", tarfile.SYMTYPE, "../outside"), file("a")
    tar_archive.unpack(archive_of(*members), top)
    assert sorted(top.parent.rglob("*")) == [top, top / "a"]


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (archive_of(file("a"), file("b"))[:512], "incomplete"),
        (gzip.compress(archive_of(file("a")))[:-9], "cannot be unpacked"),
        (gzip.compress(bytes(1 << 17)), "more than"),
        (archive_of(*map(file, "abcd")), "more than"),
        (archive_of(file("a/b/c/d")), "more than"),
        (archive_of(("pipe", tarfile.FIFOTYPE, "")), "neither a file"),
        (b"PK\x03\x04", "must be a tar file"),
    ],
    ids=["cut", "cut-gzip", "bytes", "files", "folders", "pipe", "zip"],
)
def test_unusable_archive_is_rejected_with_its_cause(top, monkeypatch, raw, message):
    monkeypatch.setattr(tar_archive, "MAX_BYTES", 1 << 16)
    monkeypatch.setattr(tar_archive, "MAX_MEMBERS", 3)
    with pytest.raises(BadTree, match=message):
        tar_archive.unpack(raw, top)


@pytest.mark.parametrize(
    ("count", "own", "shared"),
    [
        (1, {"comment": "x" * (2 << 20)}, {}),
        (30, {"comment": "x" * 100_000}, {}),
        (1, {}, dict.fromkeys(map(str, range(200)), "x")),
    ],
    ids=["one", "many", "shared"],
)
def test_long_attributes_are_rejected(top, count, own, shared):
    raw = io.BytesIO()
    with tarfile.open(fileobj=raw, mode="w", pax_headers=shared) as archive:
        for number in range(count):
            member = tarfile.TarInfo(str(number))
            member.pax_headers = own
            archive.addfile(member)
    with pytest.raises(BadTree, match="attributes of its files are too long"):
        tar_archive.unpack(raw.getvalue(), top)


def test_archive_is_not_unpacked_in_memory(tmp_path, top):
    (tmp_path / "zeros").write_bytes(bytes(size := 32 << 20))
    raw = subprocess.check_output(["tar", "cz", "zeros"], cwd=tmp_path)
    tracemalloc.start()
    try:
        tar_archive.unpack(raw, top)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (top / "zeros").stat().st_size == size and peak < size / 4
