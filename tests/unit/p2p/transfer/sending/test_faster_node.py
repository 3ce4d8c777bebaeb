"""A long upload moves away from a node that took an earlier one slowly."""

from __future__ import annotations

from contextlib import closing

import pytest

from coordination.http import observations
from coordination.http.connection import Connection
from coordination.http.link import Link
from coordination.http.target import Target
from p2p.transfer.sending.scan import scan
from p2p.transfer.sending.upload import upload
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.unit.p2p.transfer.sources import folder_of, sources


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    """Every upload counts as slow. Only the first node has a large file of six chunks."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    limits = {"MEASURABLE_BYTES": 0, "FAST_BYTES_PER_SECOND": 1e99, "LONG_UPLOAD_SECONDS": 0, "NEARER_SECONDS": HUNG}
    for name, value in limits.items():
        monkeypatch.setattr(observations, name, value)
    with sources(tmp_path / "a", "a") as (first,), sources(tmp_path / "b", "b", chunks=1) as (second,):
        yield first, second


@pytest.fixture
def login(nodes):
    ports = (nodes[0].server_port, free_port(), nodes[1].server_port)
    return Target(tuple(f"http://127.0.0.1:{port}" for port in ports), any_order=True)


def send(login, folder, new):
    (folder / "new").write_text(new)
    with closing(Link(Connection(login).address())) as link:
        upload(link, scan(folder))


def test_second_upload_and_later_commands_go_to_another_node(nodes, login, tmp_path):
    folder = folder_of(tmp_path / "mine", 1)
    send(login, folder, "first")
    send(login, folder, "second")
    assert len(nodes[1].sent) == 1
    assert Connection(login).url == login.urls[-1]


def test_upload_stays_if_the_other_node_lacks_much_more(nodes, login, tmp_path):
    folder = folder_of(tmp_path / "mine")
    send(login, folder, "first")
    send(login, folder, "second")
    assert "/trees" in nodes[1].asked
    assert [len(node.sent) for node in nodes] == [2, 0]
