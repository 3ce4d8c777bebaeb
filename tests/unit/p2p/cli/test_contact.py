"""How long the CLI tolerates an unresponsive node while it waits for a job."""

from __future__ import annotations

import pytest

from p2p.cli import follow
from p2p.cli.client import CliClient
from p2p.cli.commands import nodes
from p2p.cli.jobs import logs
from p2p.system.errors import CommandFailed, TargetUnreachable
from tests.support.ports import free_port
from tests.support.servers.scripted_node import reply, scripted


def test_wait_warns_then_gives_up_on_an_unreachable_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(follow, "PATIENCE_SECONDS", 2.6)
    said: list[str] = []
    with pytest.raises(TargetUnreachable, match="no node responds"):
        follow.wait(CliClient(f"http://127.0.0.1:{free_port()}", None), "x", follow.Contact(said.append))
    assert len(said) == 1
    assert said[0] == "no node responds: Connection refused; retrying"


def test_response_resets_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "PATIENCE_SECONDS", 1.0)
    monkeypatch.setattr(follow, "AGAIN_SECONDS", 0.05)
    contact = follow.Contact(lambda text: None)
    gone = TargetUnreachable("no node responds")
    for _ in range(25):
        contact.failed(gone)
        contact.answered()
    with pytest.raises(TargetUnreachable):
        while True:
            contact.failed(gone)


def test_each_kind_of_pending_reason_is_printed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", -1.0)
    said: list[str] = []
    patience = follow.WaitNotice(said.append)
    for n in range(6):
        why = f"waits for room; {n} jobs came before it" if n % 2 else "fits now; first in line"
        patience.update({"id": "x", "state": "pending", "why_pending": why})
    assert said == ["x is pending: fits now; first in line", "x is pending: waits for room; 1 jobs came before it"]


def test_each_phase_of_a_preparation_is_printed_and_a_long_one_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", -1.0)
    said: list[str] = []
    notice = follow.WaitNotice(said.append)
    phases = ["installing", "hashing 0 bytes of 1.2 GB", "hashing 1.0 GB of 1.2 GB", "hashing 1.1 GB of 1.2 GB"]
    for phase, seconds in zip([*phases, phases[-1]], (3600, 3600, 3600, 0, 0), strict=True):
        monkeypatch.setattr(follow, "PROGRESS_SECONDS", seconds)
        notice.update({"id": "x", "state": "claimed", "attempt": 1, "worker": "n1", "progress": {"preparing": phase}})
    assert said == [f"x: n1 is {phases[number]}" for number in (0, 1, 3)]


def test_array_shows_the_preparation_of_a_member_until_one_runs() -> None:
    member = {"id": "x.0", "state": "claimed"}

    def ask(path: str) -> dict:
        return {"jobs": [member]} if "?" in path else member

    assert follow.preparing_member(ask, {"id": "x", "counts": {"claimed": 2}}) == member
    assert follow.preparing_member(ask, {"id": "x", "counts": {"claimed": 1, "running": 1}}) is None


class ElectingClient(CliClient):
    """A client that reports no leader at first, then a completed job."""

    def __init__(self) -> None:
        super().__init__("http://127.0.0.1:1", None)
        self._answers = iter([CommandFailed("no leader", status=503)] * 3)

    def get(self, path: str) -> dict[str, object]:
        for error in self._answers:
            raise error
        return {"id": "x", "state": "completed"}


def test_an_election_is_waited_out() -> None:
    assert follow.wait(ElectingClient(), "x", follow.Contact(lambda text: None))["state"] == "completed"


def test_waiting_for_a_gang_shows_the_output_of_all_members() -> None:
    sources = logs.sinks_of({"id": "x", "nodes": 2})
    assert {source.rank for source in sources} == {0, 1}
    assert {source.rank for source in logs.sinks_of({"id": "x"})} == {None}


class BusyQueueClient(CliClient):
    """A client whose job waits for capacity, then for a retry, and is then cancelled."""

    def __init__(self) -> None:
        super().__init__("http://127.0.0.1:1", None)
        waits = [("pending", f"needs 4 GPUs; first in line for {n} s") for n in range(4)]
        self._answers = iter([*waits, *[("waiting", f"retry: exit; due in {n} s") for n in (2, 1)]])

    def get(self, path: str) -> dict[str, object]:
        for state, why in self._answers:
            return {"id": "x", "state": state, "attempt": 0, "why_pending": why}
        return {"id": "x", "state": "cancelled", "attempt": 0}


@pytest.mark.parametrize("how", ["with its output", "alone"])
def test_waiting_for_a_job_prints_once_why_it_has_not_started(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], how: str
) -> None:
    monkeypatch.setattr(follow, "WAIT_NOTICE_SECONDS", 0.0)
    if how == "alone":
        logs.until_over(BusyQueueClient(), ["x"])
    else:
        logs.show_to_the_end(BusyQueueClient(), "x")
    lines = capfd.readouterr().err.splitlines()
    assert lines[:2] == [
        "p2pctl: x is pending: needs 4 GPUs; first in line for 0 s",
        "p2pctl: x is waiting: retry: exit; due in 2 s",
    ]
    assert not [line for line in lines[2:] if "pending" in line or "waiting" in line]


def test_reading_logs_without_follow_fails_quickly_if_they_are_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "BRIEF_SECONDS", 0.5)
    found: dict[follow.JobLogStream, list[bytes]] = {
        follow.JobLogStream("stdout"): [],
        follow.JobLogStream("stderr"): [],
    }
    sinks = {source: got.append for source, got in found.items()}
    unavailable = reply(503, detail="node n1 is unreachable")
    with scripted(unavailable) as node, pytest.raises(CommandFailed, match="node n1 is unreachable"):
        follow.JobOutput(CliClient(node.url, None), "x", sinks, lambda text: None, follow.LogSelection()).copy()


def test_drain_wait_fails_if_the_node_is_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "PATIENCE_SECONDS", 0.5)
    gone = CliClient(f"http://127.0.0.1:{free_port()}", None)
    with pytest.raises(TargetUnreachable, match="no node responds"):
        nodes._until_drained(gone, "n1", {"draining": True}, None)
