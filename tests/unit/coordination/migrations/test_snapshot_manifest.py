"""Snapshots with short manifests are restored."""

from __future__ import annotations

import stat

import msgpack
import pytest

from p2p.snapshots.manifest import FileStatus, Flaw, SnapshotManifest
from p2p.transfer.tree import BadTree
from tests.unit.p2p.snapshots.attempt import Attempt
from tests.unit.p2p.snapshots.test_faithful_restore import MODES, populate


@pytest.mark.parametrize("paths", [[], [[]]], ids=["75a3d704", "2fa1dd11"])
def test_manifest_of_an_earlier_release_leaves_out_nothing(paths):
    manifest = SnapshotManifest.unpacked(msgpack.packb([1, [[b"outputs/a", 5]], [], *paths]))
    assert (manifest.times, manifest.left_out) == ({b"outputs/a": 5}, [])


def test_snapshot_of_an_older_release_is_writable_and_ordered_by_mtime(tmp_path, monkeypatch):
    packed = SnapshotManifest.packed
    monkeypatch.setattr(SnapshotManifest, "packed", lambda self: msgpack.packb(msgpack.unpackb(packed(self))[:7]))
    attempt = Attempt(tmp_path)
    populate(attempt.job.folder)
    second = attempt.next_attempt(attempt.end().taken)
    found = [(second.job.folder / name).lstat() for name in reversed(MODES)]
    assert [status.st_ctime_ns for status in found] == sorted({status.st_ctime_ns for status in found})
    assert all(status.st_mode & stat.S_IWUSR for status in found)


def test_manifest_starts_with_the_items_of_older_releases():
    old = [1, [[b"a", 5], [b"b", 6]], [[b"l", b"/x"]], [], [b"d"], [[b"a", b"b"]], [[b"a", True]]]
    manifest = SnapshotManifest.unpacked(msgpack.packb(old))
    manifest = manifest._replace(
        statuses={b"b": FileStatus(0o444, 7, 8)}, flaws={b"a": Flaw("é", True)}, omitted=[b"e"]
    )
    assert msgpack.unpackb(manifest.packed())[:7] == old
    assert SnapshotManifest.unpacked(manifest.packed()) == manifest


def test_manifest_without_its_links_is_corrupt():
    with pytest.raises(BadTree, match="corrupt"):
        SnapshotManifest.unpacked(msgpack.packb([1, []]))
