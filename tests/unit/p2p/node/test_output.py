"""The node's log under each kind of rotation."""

import logging

import pytest

from p2p.node.output import NodeLog


def create(path):
    path.rename(path.with_suffix(".1"))
    path.touch()


@pytest.mark.parametrize(
    "rotate",
    [create, lambda path: path.unlink(), lambda path: path.write_text("")],
    ids=["create", "nocreate", "copytruncate"],
)
def test_next_message_starts_the_file_that_has_the_name(tmp_path, rotate):
    with (path := tmp_path / "p2p.log").open("w") as stream:  # as after `>`
        output = NodeLog(stream)
        output.setFormatter(logging.Formatter())
        output.handle(logging.makeLogRecord({"msg": "before"}))
        rotate(path)
        output.handle(logging.makeLogRecord({"msg": "after"}))
    assert path.read_text() == "after\n"


def test_old_file_stays_in_use_while_its_folder_is_gone(tmp_path):
    (tmp_path / "logs").mkdir()
    with (tmp_path / "logs/p2p.log").open("a") as stream:
        output = NodeLog(stream)
        (tmp_path / "logs").rename(tmp_path / "moved")
        output.handle(logging.makeLogRecord({"msg": "after"}))
    assert "after" in (tmp_path / "moved/p2p.log").read_text()
