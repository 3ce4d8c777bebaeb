"""File locks. tests/cluster/nodes/test_network_home.py applies the rules of NFS to real processes."""

from __future__ import annotations

import errno
import fcntl

import pytest

from p2p.system import locks, portable


def test_exclusive_lock_excludes_others_until_its_file_is_closed(tmp_path):
    with locks.take(path := tmp_path / "lock"):
        assert locks.take(path) is None and locks.is_taken(path)
    with locks.share(path), locks.share(path):
        assert locks.take(path) is None and not locks.is_taken(path)
    locks.take(path, create=False).close()


def test_foreign_lock_is_neither_created_nor_followed(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    for name in ("missing", "link"):
        with pytest.raises(OSError, match=name):
            locks.take(tmp_path / name, create=False)


@pytest.mark.parametrize(
    "lock", [locks.take, locks.share, locks.is_taken, lambda path: portable.lock_folder(path.parent).__enter__()]
)
def test_other_errors_are_reported_with_their_cause(tmp_path, monkeypatch, lock):
    def flock(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    (tmp_path / "lock").touch()
    monkeypatch.setattr(fcntl, "flock", flock)
    with pytest.raises(locks.CannotLock, match=f"^cannot lock {tmp_path}.*: No locks available; mount"):
        lock(tmp_path / "lock")
