"""``p2pctl`` with slow, truncated, endless or malicious responses, and with slow readers of its output."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import psutil
import pytest

from p2p.cli import follow
from p2p.cli.client import CliClient
from tests.cluster.cli.test_errors import answering, http_answer
from tests.support.cli import DONE, UNKNOWN, UNREACHABLE, USAGE, command, environment
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.patience import HUNG, patient

EVIL = "\x1b]0;x\x07\x9b2J\u202e"


@contextmanager
def talking(begin_with: bytes, then: bytes, every: float) -> Iterator[str]:
    """A server whose response never finishes: it sends `begin_with` and then repeats `then`."""
    over = threading.Event()

    def talk(connection: socket.socket) -> None:
        with connection:
            try:
                connection.recv(65_536)
                connection.sendall(begin_with)
                while not over.wait(every):
                    connection.sendall(then)
            except OSError:
                pass  # the client disconnected

    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                threading.Thread(target=talk, args=(connection,), daemon=True).start()

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield f"http://127.0.0.1:{server.getsockname()[1]}"
        over.set()
        server.shutdown(socket.SHUT_RDWR)
    thread.join(10)


@pytest.mark.parametrize(
    ("head", "drop"),
    [
        pytest.param(b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n", b" ", id="body"),
        pytest.param(b"HTTP/1.1 200 OK\r\nX: ", b"y", id="header"),
        pytest.param(b"", b"HTTP/1.1 100 Continue\r\n\r\n", id="continue"),
    ],
)
def test_trickling_response_does_not_outlast_the_deadline(head: bytes, drop: bytes) -> None:
    with talking(head, drop, 0.2) as url:
        p2pctl("--timeout", 0.5, "jobs", P2P_URL=url).refused(UNREACHABLE, "no response in time")


def test_events_command_stops_after_the_replay_on_a_busy_stream() -> None:
    """A busy cluster is never quiet, so the node marks the end of the replayed events."""
    event = 'id: {}\nevent: WORK_QUEUED\ndata: {{"at": 1.0, "job": "j{}"}}\n\n'
    head = "HTTP/1.1 200 OK\r\n\r\n" + event.format(1, 1) + ": replayed\n\n"
    with talking(head.encode(), event.format(2, 2).encode(), 0.1) as url:
        said = p2pctl("cluster", "events", "--json", P2P_URL=url)
    assert [json.loads(line)["job"] for line in said.out.splitlines()] == ["j1"]


@pytest.mark.parametrize("words", [["submit", "--no-cwd", "--", "true"], ["jobs", "populate"]])
def test_truncated_response_to_a_write_means_an_unknown_outcome(words: list[str]) -> None:
    """Half of a 201 response is not a rejection. A caller that treated it as one would submit twice."""
    whole = http_answer(json.dumps({"id": "abc", "created": True, "added": 3}).encode(), "201 Created")
    with answering(whole[:-9], whole) as (url, asked):
        said = p2pctl(*words, P2P_URL=url)
    if words[0] == "submit":
        assert said.id == "abc" and len(asked) == 2
    else:
        said.refused(UNKNOWN, "it may have been done")


def test_502_from_a_proxy_means_an_unknown_outcome() -> None:
    with answering(http_answer(b"<html>Bad Gateway</html>", "502 Bad Gateway")) as (url, _):
        p2pctl("jobs", "populate", P2P_URL=url).refused(UNKNOWN, "it may have been done")


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["submit", "--no-cwd", "--", "true"], {"id": EVIL}),
        (["retry", "--failed"], {"retried": EVIL}),
        (["nodes", "daemons", "restart", "x"], {"daemon": EVIL, "type": EVIL, "state": EVIL, "status": EVIL}),
    ],
)
def test_escape_sequences_in_responses_do_not_reach_the_terminal(words: list[str], told: dict[str, str]) -> None:
    with answering(http_answer(json.dumps(told).encode())) as (url, _):
        said = p2pctl(*words, P2P_URL=url)
    assert "]0;x" in said.out, (said.out, said.err)
    assert not set(said.out + said.err) & set("\x1b\x07\x9b\u202e"), (said.out, said.err)


def test_truncated_log_is_resumed_from_its_offset() -> None:
    head = "X-P2P-Attempt: 1\r\nX-P2P-Log-Offset: {}\r\n"
    cut = http_answer(b"0123456789", more=head.format(0))[:-5]
    rest = http_answer(b"56789", more=head.format(5))
    with answering(cut, rest) as (url, asked):
        said = p2pctl("logs", "x" * 21, "--stream", "stdout", "--rank", "0", P2P_URL=url)
    assert (said.code, said.out) == (DONE, "0123456789")
    assert b"offset=5" in asked[1]


def test_slow_reader_gets_the_whole_log(
    start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    """As in ``p2pctl logs -f ID | less``, the job finishes long before the reader continues."""
    node = start_node("--no-populate")
    size = 1_000_000
    job = p2pctl("submit", "--cpus", 0.1, "--", "python3", "-c", f"print('x' * {size - 1})", via=node).id
    p2pctl("wait", job, via=node)
    silence = patient(3.0)  # the node must send each chunk within this time
    monkeypatch.setattr(follow, "LAST_WORDS_SECONDS", silence)
    got, said = bytearray(), list[str]()

    def slow(chunk: bytes) -> None:
        time.sleep(0.0 if got else silence + 1)  # the reader pauses for longer than the timeout for a silent node
        got.extend(chunk)

    client = CliClient(node.url, None)
    record = follow.JobOutput(
        client, job, {follow.JobLogStream("stdout"): slow}, said.append, follow.LogSelection()
    ).follow(strict=False)
    assert (record["state"], len(got), said) == ("completed", size, [])


def test_within_limits_submit_wait_and_an_invalid_value_submits_nothing(
    start_node: Callable[..., NodeProcess],
) -> None:
    node = start_node("--no-populate")
    p2pctl("submit", "--wait", "--within", "soon", "--", "true", via=node).refused(USAGE, "--within: must be a time")
    p2pctl("submit", "--within", "5s", "--", "true", via=node).refused(USAGE, "--within: requires --wait")
    assert p2pctl("jobs", "--json", via=node).json["jobs"] == []
    node.wait_for(node.submit(command=["true"]), "completed")  # so that the limit does not include the runner's start
    limit = ("--within", f"{patient(4):.0f}s")
    late = p2pctl("submit", "--wait", *limit, "--cpus", "0.1", "--", "sh", "-c", "echo begun; exec sleep 600", via=node)
    late.refused(124, "is still running")
    assert late.out == "begun\n"
    job = p2pctl("jobs", "--json", via=node).json["jobs"][0]["id"]
    node.kill()
    p2pctl("wait", "--within", "1s", job, via=node).refused(UNREACHABLE)


def test_interrupted_listing_is_still_valid_json() -> None:
    rows = [{"id": f"j{n}", "state": "pending", "name": "two\nlines"} for n in range(3)]
    first = http_answer(json.dumps({"jobs": rows[:2], "cursor": "7"}).encode())
    last = http_answer(json.dumps({"jobs": rows[2:], "cursor": None}).encode())
    empty = http_answer(json.dumps({"jobs": [], "cursor": "5"}).encode())
    with answering(first, empty, last) as (url, asked):
        said = p2pctl("jobs", "--limit", 0, "--json", P2P_URL=url)
    assert said.out == json.dumps({"jobs": rows, "more": False}, indent=2) + "\n"
    assert [b"cursor=" in request for request in asked] == [False, True, True]
    with answering(first, None) as (url, _):
        said = p2pctl("jobs", "--limit", 0, "--json", P2P_URL=url)
    said.refused(UNREACHABLE, "does not respond")
    told = json.loads(said.out)
    assert (told["jobs"], told["more"], told["exit_code"]) == (rows[:2], True, UNREACHABLE)
    assert told["error"] in said.err
    with answering(None) as (url, _):
        said = p2pctl("jobs", "--limit", 0, "--json", P2P_URL=url)
    assert list(json.loads(said.out)) == ["error", "hint", "exit_code"]


@pytest.mark.parametrize("flags", [[], ["--json"]], ids=["table", "json"])
def test_listing_prints_each_page_before_requesting_the_next(flags: list[str]) -> None:
    """The listing stops when the reader closes the pipe."""
    row = {"state": "pending", "kind": "command", "worker": None, "attempt": 0, "command": ["x" * 90_000]}
    page = http_answer(json.dumps({"jobs": [{**row, "id": "first"}, {**row, "id": "last"}], "cursor": "1"}).encode())
    with answering(page) as (url, asked):
        order = subprocess.Popen(
            command(["jobs", "--limit", "0", *flags]), env=environment(P2P_URL=url), cwd=ROOT, stdout=subprocess.PIPE
        )
        assert order.stdout is not None
        with order.stdout:
            while b"last" not in order.stdout.readline():
                pass
            known = len(asked)
        assert order.wait(HUNG) == DONE
    assert known <= 2, "a pipe holds less than a page"
    assert len(asked) <= 3, "the listing must stop when the pipe closes"


@pytest.mark.parametrize("words", [["submit", "--no-cwd", "--", "true"], ["jobs"]], ids=lambda words: str(words[0]))
def test_ctrl_c_during_a_write_reports_an_unknown_outcome(words: list[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        order = subprocess.Popen(
            command(words), env=environment(P2P_URL=url), cwd=ROOT, stderr=subprocess.PIPE, text=True
        )
        server.settimeout(30)
        connection, _ = server.accept()
        with connection:
            connection.settimeout(30)
            assert connection.recv(65_536)
            # Python misses a signal that arrives just before it starts to wait for the response.
            wait_until(lambda: psutil.Process(order.pid).status() == psutil.STATUS_SLEEPING)
            order.send_signal(signal.SIGINT)
            _, err = order.communicate(timeout=HUNG)
    assert order.returncode == 130
    assert ("it may have been done" in err) == (words[0] == "submit")
