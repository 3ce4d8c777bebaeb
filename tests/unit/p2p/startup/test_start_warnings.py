"""The warning for a node that is started without its previous flags."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from p2p.startup.start_warnings import new_cluster_warning


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """Node n1 was a member of a cluster of three; node old has always been alone."""
    for name, members in (("n1", ("n1", "n2", "n3")), ("old", ("old",))):
        folder = tmp_path / name
        folder.mkdir()
        (folder / "raft.db").touch()
        (folder / "members.json").write_text(json.dumps(dict.fromkeys(members, "127.0.0.1:1")))
    return tmp_path


def test_new_cluster_beside_a_members_data_gives_a_warning(data: Path) -> None:
    warning = new_cluster_warning(data / "box", [])
    assert warning is not None
    assert "which is in a cluster with n2, n3; this start makes a new node and a new cluster" in warning
    assert "--node-id n1" in warning


@pytest.mark.parametrize(("name", "peers"), [("n1", []), ("box", ["127.0.0.1:2"])], ids=["it is back", "it joins"])
def test_returning_or_joining_node_gives_no_warning(data: Path, name: str, peers: list[str]) -> None:
    assert new_cluster_warning(data / name, peers) is None


def test_data_of_a_single_node_cluster_gives_no_warning(data: Path) -> None:
    (data / "n1/members.json").write_text("{")
    assert new_cluster_warning(data / "box", []) is None
    assert new_cluster_warning(data / "none/box", []) is None
