"""The node's data and logs are private, whoever has made their folders."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from coordination.event_log import RotatingFile
from p2p.node.output import NodeLog
from p2p.node.parts import StartError
from p2p.node.private_folders import close_data, close_logs
from tests.support.accounts import NOBODY, needs_root


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def open_file(path: Path) -> Path:
    path.touch()
    path.chmod(0o644)
    return path


def test_only_the_nodes_logs_are_closed_in_a_shared_folder(tmp_path):
    tmp_path.chmod(0o755)
    own = [open_file(tmp_path / name) for name in ("coordination.log.3", "work_queue.log", "p2p-n1.log.2.gz")]
    foreign = open_file(tmp_path / "syslog")
    (tmp_path / "p2p.log.1").symlink_to(foreign)
    os.mkfifo(tmp_path / "p2p.log")
    close_logs(tmp_path)
    assert ({*map(mode, own)}, mode(foreign), mode(tmp_path)) == ({0o600}, 0o644, 0o755)


def test_event_log_stays_private_when_it_is_rotated(tmp_path):
    log = RotatingFile(open_file(tmp_path / "a.log"), limit=5)
    log.write("first\n")
    log.write("second\n")
    log.close()
    assert [mode(path) for path in tmp_path.iterdir()] == [0o600] * 2


def test_redirected_output_is_private_also_after_logrotate(tmp_path):
    with (path := open_file(tmp_path / "any.log")).open("a") as stream:
        output = NodeLog(stream)
        rotated = path.rename(tmp_path / "any.log.1")
        open_file(path)
        output.follow_rotation()
    assert mode(rotated) == mode(path) == 0o600


def test_folder_like_tmp_is_rejected_and_left_as_it_is(tmp_path):
    tmp_path.chmod(0o1777)
    with pytest.raises(StartError, match="shared by all accounts"):
        close_data(tmp_path)
    assert mode(tmp_path) == 0o1777


@needs_root
@pytest.mark.parametrize(
    ("owner", "permissions", "is_rejected"),
    [(NOBODY, 0o777, True), (NOBODY, 0o770, False), (0, 0o777, False)],
    ids=["of another account", "given to a group", "file system without permissions"],
)
def test_folder_whose_mode_cannot_be_changed(tmp_path, monkeypatch, owner, permissions, is_rejected):
    (tmp_path / "node.lock").touch()
    os.chown(tmp_path, owner, -1)
    tmp_path.chmod(permissions)
    monkeypatch.setattr(Path, "chmod", lambda *_: None)
    if is_rejected:
        with pytest.raises(StartError, match="chown"):
            close_data(tmp_path)
    else:
        close_data(tmp_path)
