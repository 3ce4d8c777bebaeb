"""Following a job over a link that is slow, or down."""

from __future__ import annotations

import http.client
import socket
from types import SimpleNamespace

import pytest

from coordination.http.link import Address
from p2p.cli import follow, transfers
from p2p.cli.client import CliClient
from p2p.cli.run import offline
from p2p.system.errors import CommandFailed, TargetUnreachable

GONE = TargetUnreachable("no node responds")
RUNNING = {"id": "x", "state": "running", "attempt": 1}
COMPLETED = RUNNING | {"state": "completed"}


class ScriptedClient(CliClient):
    def __init__(self, *responses, url="http://far.invalid"):
        """Opens no connection."""
        super().__init__(url)
        self.paths = []
        self._responses = iter(responses)

    def get(self, path):
        self.paths.append(path)
        response = next(self._responses)
        if isinstance(response, Exception):
            raise response
        return response


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(follow, "PATIENCE_SECONDS", -1)
    monkeypatch.setattr(follow, "BRIEF_SECONDS", 0)
    monkeypatch.setattr(follow, "AGAIN_SECONDS", 0)
    monkeypatch.setattr(follow, "FAR_SECONDS", -1)
    monkeypatch.setattr(offline, "NOTICE_SECONDS", 0)
    monkeypatch.setattr(offline, "PAUSE_SECONDS", 0)


def test_far_client_waits_at_the_node_instead_of_polling():
    client = ScriptedClient(RUNNING, COMPLETED)
    assert follow.JobOutput(client, "x", {}, print, follow.LogSelection()).follow(strict=False) == COMPLETED
    assert client.paths == ["/jobs/x", "/jobs/x?wait=1"]


def test_far_client_polls_a_node_that_cannot_wait():
    client = ScriptedClient(RUNNING, CommandFailed("no such parameter", status=400), RUNNING, COMPLETED)
    assert follow.wait(client, "x", follow.Contact(print)) == COMPLETED
    assert client.paths == ["/jobs/x", "/jobs/x?wait=1", "/jobs/x", "/jobs/x"]


def test_busy_node_on_this_machine_is_polled():
    client = ScriptedClient(RUNNING, COMPLETED, url="http://127.0.0.1:1")
    assert follow.wait(client, "x", follow.Contact(print)) == COMPLETED
    assert client.paths == ["/jobs/x", "/jobs/x"]


def test_array_is_polled_less_often_while_many_members_have_not_started(monkeypatch):
    pauses = []
    monkeypatch.setattr(follow, "time", SimpleNamespace(sleep=pauses.append, monotonic=lambda: 0.0))
    arrays = [RUNNING | {"counts": {"pending": 10}, "to_come": to_come} for to_come in (100_000, 740, 0)]
    follow.wait(ScriptedClient(*arrays, COMPLETED, url="http://127.0.0.1:1"), "x", follow.Contact(print))
    assert pauses == [follow.LOOK_SECONDS, 0.5, follow.QUICK_LOOK_SECONDS]


def test_each_outage_prints_one_line():
    said = []
    client = ScriptedClient(*[GONE] * 50, RUNNING, *[GONE] * 50, COMPLETED)
    assert follow.wait(client, "x", offline.PatientContact(client, said.append, None)) == COMPLETED
    assert said == [offline.NOTICE] * 2


def test_script_gives_up(capsys):
    with pytest.raises(TargetUnreachable):
        offline.contact_for(ScriptedClient(), None).failed(GONE)


def test_time_limit_ends_the_wait_for_the_cluster():
    with pytest.raises(TargetUnreachable):
        offline.PatientContact(ScriptedClient(GONE), print, until=0).await_cluster()


def test_unavailable_files_are_not_awaited_while_a_node_responds():
    def download():
        raise TargetUnreachable("no node has the files")

    contact = offline.PatientContact(ScriptedClient(GONE, {}, CommandFailed("unhealthy", status=503)), print, None)
    with pytest.raises(TargetUnreachable, match="no node has the files"):
        contact.across_outages(download)


def test_files_may_return_later_than_the_first_node(monkeypatch):
    monkeypatch.setattr(follow, "BRIEF_SECONDS", 3600)
    files = ScriptedClient(*[GONE] * 5, "content")
    contact = offline.PatientContact(ScriptedClient(GONE, *[{}] * 5), print, None)
    assert contact.across_outages(lambda: files.get("/trees")) == "content"


def test_stopped_download_spares_a_connection_that_it_has_released():
    connection = http.client.HTTPConnection("node")
    connection.sock, peer = socket.socketpair()
    source = transfers.DownloadSource(Address("node", lambda: connection, release=lambda connection: None))
    with connection.sock, peer:
        source.address.release(source.address.connect())
        source.stop()
        assert connection.sock.send(b"x") == 1
