"""Deletion of files."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from p2p.transfer.durable import delete


def test_deleted_file_that_nfs_still_holds_is_no_error(tmp_path, monkeypatch):
    def unlink(*_, **__):
        raise OSError(errno.EBUSY, "Device or resource busy")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", unlink)
        delete(tmp_path / ".nfs0000000002273a940000254d")
        with pytest.raises(OSError, match="busy"):
            delete(tmp_path / "mounted")
