"""``p2pctl cluster events`` detects and reports a stalled stream, and resumes after the last event."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pytest

from coordination.http.events import messages
from p2p.cli.client import CliClient
from p2p.cli.commands import events
from p2p.cli.main import main

HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
REFUSAL = b'HTTP/1.1 401 Unauthorized\r\nContent-Length: 15\r\n\r\n{"detail": "x"}'


def event(number: int) -> bytes:
    body = json.dumps({"at": 1.0, "job": f"j{number}"}).encode()
    return b"id: %d\nevent: WORK_QUEUED\ndata: %s\n\n" % (number, body)


@contextmanager
def stopping(*answers: bytes, drop: bytes = b"") -> Iterator[tuple[str, list[str]]]:
    """Serve one of `answers` per connection, then keep it open and send only `drop` periodically.

    Yields the URL and the list of requested paths.
    """
    over, asked = threading.Event(), list[str]()

    def talk(connection: socket.socket, answer: bytes) -> None:
        with connection:
            try:
                asked.append(connection.recv(65_536).split()[1].decode())
                connection.sendall(answer)
                while not over.wait(0.05):
                    connection.sendall(drop)
            except OSError:
                pass  # the client disconnected

    def serve(server: socket.socket, answers: Sequence[bytes]) -> None:
        for answer in answers:
            try:
                connection, _ = server.accept()
            except OSError:
                return
            threading.Thread(target=talk, args=(connection, answer), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=serve, args=(server, answers))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.getsockname()[1]}", asked
        finally:
            over.set()
            server.shutdown(socket.SHUT_RDWR)
            thread.join(10)


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "READ_SECONDS", 0.3)
    monkeypatch.setattr(events, "REMEMBERED_SECONDS", 0.5)
    monkeypatch.setattr(events, "PING_SECONDS", 0.3)
    monkeypatch.setattr(events, "AGAIN_SECONDS", 0.01)


@pytest.mark.parametrize("drop", [b"", b"x"], ids=["nothing", "drops"])
def test_stalled_replay_is_reported_as_incomplete(drop: bytes, capsys: pytest.CaptureFixture[str]) -> None:
    with stopping(HEAD + event(1) + event(2)[:9], drop=drop) as (url, _):
        code = main(["cluster", "events", "--json", "--url", url])
    told = capsys.readouterr()
    assert code == 3
    first, last = map(json.loads, told.out.splitlines())
    assert (first["job"], last["exit_code"]) == ("j1", 3), "the events that arrived are shown"
    assert "stopped in the middle of its response" in told.err


def test_disconnect_during_replay_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def hang_up() -> None:
            connection, _ = server.accept()
            with connection:
                connection.recv(65_536)
                connection.sendall(HEAD + event(1))

        thread = threading.Thread(target=hang_up)
        thread.start()
        code = main(["cluster", "events", "--url", f"http://127.0.0.1:{server.getsockname()[1]}"])
        thread.join(10)
    assert (code, "broke off in the middle" in capsys.readouterr().err) == (3, True)


@pytest.mark.parametrize("drop", [b"", b"x"], ids=["nothing", "drops"])
def test_follow_reports_silence_and_resumes_after_the_last_event(
    drop: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    with stopping(
        HEAD + event(1) + b": replayed\n\n", HEAD + event(7) + event(8)[:9], HEAD + event(8), REFUSAL, drop=drop
    ) as (url, asked):
        code = main(["cluster", "events", "-f", "--json", "--url", url])
    told = capsys.readouterr()
    assert [json.loads(line).get("job") for line in told.out.splitlines()][:3] == ["j1", "j7", "j8"]
    assert asked == ["/events?after=0", "/events?after=1", "/events?after=7", "/events?after=8"]
    assert told.err.count("has sent nothing for 0.3 s; reconnecting") == 2
    assert code == 1, "the 401 response stops the command"


def test_trickling_response_header_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.cli.client.READ_SECONDS", 0.3)
    with stopping(b"HTTP/1.1 200 OK\r\nX: ", drop=b"y") as (url, _):
        assert main(["cluster", "events", "--url", url]) == 3


def test_oversized_line_is_rejected() -> None:
    with stopping(HEAD + b"data: " + b"x" * (2 << 20)) as (url, _):
        client = CliClient(url, None)
        with client.stream("/events", silence=5.0) as answer, pytest.raises(Exception, match="is longer than"):
            list(messages(answer, each=20.0))


def test_jobs_that_fail_push_no_dead_node_off_the_screen() -> None:
    dead = [{"event": "NODE_DEAD", "at": 1.0, "node": node} for node in ("n2", "n3")]
    members = [
        {"event": "WORK_FAILED", "at": 2.0, "job": f"a.{n}", "kind": "k", "worker": f"n{n % 5}", "error": "boom"}
        for n in range(900)
    ]
    alone = {"event": "WORK_FAILED", "at": 3.0, "job": "b", "error": "exit code 1"}
    lines = list(events.by_category([*dead, *members, alone], 20))
    assert [line.split(" ", 3)[-1] if line[0] == " " else line for line in lines] == [
        "jobs:",
        "WORK_FAILED    a (900 runs) failed: boom",
        "WORK_FAILED    b failed: exit code 1",
        "nodes, leaders, alerts:",
        "NODE_DEAD      n2 counts as dead",
        "NODE_DEAD      n3 counts as dead",
    ]
    assert len(list(events.by_category(dead, 1))) == 2
    assert list(events.by_category([], 5)) == []
