"""For how long a node may be silent while a job is waited for."""

from __future__ import annotations

import pytest

from p2p.cli import follow
from p2p.cli.client import Client
from p2p.cli.commands import logs as orders_output
from p2p.cli.commands import nodes as orders_nodes
from p2p.errors import Failed, Unreachable
from tests.support.nodes import free_port
from tests.support.scripted_node import reply, scripted


def test_a_node_that_stays_away_is_given_up_after_a_while_and_that_is_said_before(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(follow, "PATIENCE_SECONDS", 2.6)
    said: list[str] = []
    with pytest.raises(Unreachable, match="no node answers"):
        follow.wait(Client(f"http://127.0.0.1:{free_port()}", None), "x", follow.Contact(said.append))
    assert len(said) == 1
    assert said[0].endswith("; retrying")


def test_a_node_that_was_heard_has_all_its_time_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "PATIENCE_SECONDS", 1.0)
    monkeypatch.setattr(follow, "AGAIN_SECONDS", 0.05)
    contact = follow.Contact(lambda text: None)
    gone = Unreachable("no node answers")
    for _ in range(25):
        contact.failed(gone)
        contact.answered()
    with pytest.raises(Unreachable):
        while True:
            contact.failed(gone)


def test_why_a_job_does_not_begin_is_told_once_however_often_that_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", -1.0)
    said: list[str] = []
    patience = follow.WaitNotice(said.append)
    for n in range(6):
        why = f"waits for room; {n} jobs came before it" if n % 2 else "fits now; first in line"
        patience.update({"id": "x", "state": "pending", "why_pending": why})
    assert said == ["x is pending: fits now; first in line", "x is pending: waits for room; 1 jobs came before it"]


class Elected(Client):
    """First there is no leader, then the job is over."""

    def __init__(self) -> None:
        super().__init__("http://127.0.0.1:1", None)
        self._answers = iter([Failed("no leader", status=503)] * 3)

    def get(self, path: str) -> dict[str, object]:
        for error in self._answers:
            raise error
        return {"id": "x", "state": "completed"}


def test_an_election_is_waited_out() -> None:
    assert follow.wait(Elected(), "x", follow.Contact(lambda text: None))["state"] == "completed"


def test_whoever_waits_for_a_gang_sees_what_all_members_write() -> None:
    sources = orders_output._sinks_of({"id": "x", "nodes": 2})
    assert {source.rank for source in sources} == {0, 1}
    assert {source.rank for source in orders_output._sinks_of({"id": "x"})} == {None}


class Full(Client):
    """A queue in which a job waits for room, then for its time, and is cancelled."""

    def __init__(self) -> None:
        super().__init__("http://127.0.0.1:1", None)
        waits = [("pending", f"needs 4 GPUs; first in line for {n} s") for n in range(4)]
        self._answers = iter([*waits, *[("waiting", f"retry: exit; due in {n} s") for n in (2, 1)]])

    def get(self, path: str) -> dict[str, object]:
        for state, why in self._answers:
            return {"id": "x", "state": state, "attempt": 0, "why_pending": why}
        return {"id": "x", "state": "cancelled", "attempt": 0}


@pytest.mark.parametrize("how", ["with its output", "alone"])
def test_whoever_waits_for_a_job_that_does_not_begin_is_told_why_once(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], how: str
) -> None:
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", 0.0)
    if how == "alone":
        orders_output.until_over(Full(), ["x"])
    else:
        orders_output.show_to_the_end(Full(), "x")
    lines = capfd.readouterr().err.splitlines()
    assert lines[:2] == [
        "p2pctl: x is pending: needs 4 GPUs; first in line for 0 s",
        "p2pctl: x is waiting: retry: exit; due in 2 s",
    ]
    assert not [line for line in lines[2:] if "pending" in line or "waiting" in line]


def test_who_asks_for_what_there_is_now_is_told_soon_that_it_cannot_be_had(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "BRIEF_SECONDS", 0.5)
    found: dict[follow.Source, list[bytes]] = {follow.Source("stdout"): [], follow.Source("stderr"): []}
    sinks = {source: got.append for source, got in found.items()}
    unavailable = reply(503, detail="node n1 is unreachable")
    with scripted(unavailable) as node, pytest.raises(Failed, match="node n1 is unreachable"):
        follow.Output(Client(node.url, None), "x", sinks, lambda text: None, follow.Part()).copy()


def test_a_drain_is_not_waited_for_at_a_node_that_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "PATIENCE_SECONDS", 0.5)
    gone = Client(f"http://127.0.0.1:{free_port()}", None)
    with pytest.raises(Unreachable, match="no node answers"):
        orders_nodes._until_drained(gone, "n1", {"draining": True}, None)
