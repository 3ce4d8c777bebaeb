"""A removed ``TMPDIR``. tests/cluster/nodes/test_surroundings.py has a real node."""

import os
import shutil
import tempfile

import pytest

from p2p.system import temporary


@pytest.fixture
def named(tmp_path, monkeypatch):
    (folder := tmp_path / "session/tmp").mkdir(parents=True)
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setattr(tempfile, "tempdir", None)
    return folder


def test_removed_folder_returns_with_its_mode(named):
    named.chmod(0o1777)
    temporary.repair()
    named.rmdir()
    assert temporary.folder() == os.environ["TMPDIR"] == str(named)
    assert named.stat().st_mode & 0o7777 == 0o1777


@pytest.mark.parametrize("was_seen", [True, False])
def test_folder_that_cannot_return_is_replaced(named, was_seen):
    if was_seen:
        temporary.repair()
    shutil.rmtree(named.parent if was_seen else named)
    assert temporary.folder() == os.environ["TMPDIR"] != str(named)
    assert not named.exists()
    tempfile.TemporaryFile().close()
