"""Errors in ``p2pctl``: a one-line message, a hint, the right exit code and no traceback, whatever server is at the
given address."""

from __future__ import annotations

import json
import os
import pty
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from p2p.cli import client
from tests.support import cli as cli_process
from tests.support.cli import DONE, REFUSED, UNKNOWN, UNREACHABLE, USAGE, begin, environment
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port

ASKS = (
    ["status"], ["jobs"], ["job", "x"], ["why", "x"], ["logs", "x"], ["jobs", "stats"], ["nodes"], ["nodes", "workers"],
    ["cluster", "events"], ["cluster", "alerts"], ["jobs", "schedules"], ["nodes", "daemons"], ["jobs", "populator"],
    ["jobs", "stuck"], ["jobs", "failures"], ["cluster", "leader"], ["cluster", "voters", "list"],
)  # fmt: skip
WRITES = (
    ["submit", "--no-cwd", "--", "true"], ["cancel", "x"], ["retry", "x"], ["jobs", "release", "x"],
    ["nodes", "drain", "n"], ["nodes", "cordon", "n"], ["jobs", "populate"], ["cancel", "--queued", "--yes"],
    ["retry", "--failed"], ["jobs", "release", "--stuck"], ["jobs", "purge-failed"],
    ["jobs", "schedules", "put", "x", "--cron", "* * * * *", "--", "true"], ["jobs", "schedules", "drop", "x"],
    ["nodes", "daemons", "stop", "x"], ["cluster", "alerts", "raise", "x"],
)  # fmt: skip
ids = " ".join


def whole_request(connection: socket.socket) -> bytes:
    """Read a request including its body. If any is left unread, the kernel resets the connection and the response may
    be lost."""
    request = b""
    while more := connection.recv(65_536):
        request += more
        head, end, body = request.partition(b"\r\n\r\n")
        length = re.search(rb"(?i)content-length: (\d+)", head)
        if end and len(body) >= (int(length[1]) if length else 0):
            break
    return request


@contextmanager
def answering(*answers: bytes | None) -> Iterator[tuple[str, list[bytes]]]:
    """A server that sends one of these responses per connection, repeating the last, and then disconnects. None
    disconnects without a response. Yields the URL and the list of requests."""
    asked: list[bytes] = []
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            for number in range(10_000):
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                with connection:
                    connection.settimeout(HUNG)
                    try:
                        asked.append(whole_request(connection))
                        answer = answers[min(number, len(answers) - 1)]
                        if answer is not None:
                            connection.sendall(answer)
                    except OSError:
                        pass  # the client disconnected

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield f"http://127.0.0.1:{server.getsockname()[1]}", asked
        server.shutdown(socket.SHUT_RDWR)
    thread.join(10)
    assert not thread.is_alive()


def http_answer(body: bytes, status: str = "200 OK", more: str = "") -> bytes:
    return f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n{more}\r\n".encode() + body


@pytest.mark.parametrize("words", [*ASKS, *WRITES], ids=ids)
def test_unreachable_node_prints_how_to_start_one(words: list[str]) -> None:
    url = f"http://127.0.0.1:{free_port()}"
    p2pctl(*words, P2P_URL=url).refused(
        UNREACHABLE, url, "p2pctl node start", "nohup python scripts/p2p_orchestrator.py"
    )


@pytest.mark.parametrize(
    "answer",
    [
        b"SSH-2.0-OpenSSH_9.2\r\n",
        b"\0\xff" * 5_000,
        http_answer(b"<html>It works!</html>"),
        http_answer(b"[1, 2]"),
        http_answer(b'"text"', "500 Internal Server Error"),
        http_answer(b"[" * 100_000),
        http_answer(b"", "302 Found", "Location: http://127.0.0.1:1/\r\n"),
        b"HTTP/1.1 200 OK\r\n" + b"X: y\r\n" * 300 + b"\r\n{}",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{",
        http_answer(b'{"x": 1}'),
        http_answer(b'{"jobs": [{"id": 5}], "nodes": [1], "alerts": "x", "schedules": {"a": 2}, "cursor": []}'),
    ],
    ids=[
        "ssh", "bytes", "a web page", "a list", "a text", "deep", "elsewhere", "many headers", "no chunk", "cut off",
        "another object", "almost right",
    ],
)  # fmt: skip
@pytest.mark.parametrize("words", [*ASKS[:9], ["submit", "--", "true"]], ids=ids)
def test_unexpected_response_causes_no_traceback(words: list[str], answer: bytes) -> None:
    with answering(answer) as (url, _):
        said = p2pctl(*words, P2P_URL=url, patience=0.6)
    codes = (DONE, REFUSED, UNREACHABLE) if words[0] != "submit" else (REFUSED, UNKNOWN)
    assert said.code in codes, (said.code, said.err)
    if said.code:
        said.refused(said.code)
        assert "a bug in p2pctl" not in said.err


def test_escape_sequences_in_an_error_response_are_escaped() -> None:
    problem = {"status": 409, "detail": "no\x1b[2J\x1b]0;x\x07\nsecond line", "title": "Conflict"}
    with answering(http_answer(json.dumps(problem).encode(), "409 Conflict")) as (url, _):
        said = p2pctl("cancel", "x", P2P_URL=url)
    said.refused(REFUSED, "no\\x1b[2J\\x1b]0;x\\x07 second line")
    assert "\x1b" not in said.err


# -- retries -----------------------------------------------------------------------------------------------------------


def test_submit_with_a_lost_response_is_resent_with_the_same_key(idle_node: NodeProcess) -> None:
    """A proxy forwards the first request and drops its response."""
    keys: list[str] = []
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            for number in range(2):
                connection, _ = server.accept()
                with connection, socket.create_connection(("127.0.0.1", idle_node.port)) as node:
                    request = connection.recv(65_536)
                    while b"\r\n\r\n" not in request or not request.rstrip().endswith(b"}"):
                        request += connection.recv(65_536)
                    keys.extend(
                        line.split(b": ")[1].decode() for line in request.split(b"\r\n") if line.startswith(b"Idempot")
                    )
                    node.sendall(request)
                    answer = node.recv(65_536)
                    if number:
                        connection.sendall(answer)

        thread = threading.Thread(target=serve)
        thread.start()
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        said = p2pctl("submit", "--name", "only one", "--no-cwd", "--", "true", P2P_URL=url)
        thread.join(20)
    assert len(keys) == 2
    assert keys[0] == keys[1]
    told = p2pctl("jobs", "--search", "only one", "--json", via=idle_node).json
    assert [job["id"] for job in told["jobs"]] == [said.id], "one job, and the id of that one"


@pytest.mark.parametrize(
    ("words", "answer"),
    [
        (["cancel", "--queued", "--yes"], http_answer(b'{"status": 504, "detail": "lost"}', "504 Gateway Timeout")),
        (["nodes", "drain"], None),
        (["--help"], None),
    ],
    ids=lambda value: ids(value) if isinstance(value, list) else "",
)
def test_in_process_and_forked_commands_behave_like_a_subprocess(words: list[str], answer: bytes | None) -> None:
    """Most tests run commands in-process, and some in a fork."""
    with answering(answer) as (url, _):
        inside, forked = p2pctl(*words, P2P_URL=url), cli_process.p2pctl(*words, P2P_URL=url)
        started = cli_process.p2pctl(*words, P2P_URL=url, started=True)
    for said in (inside, forked):
        assert (said.code, said.out, said.err) == (started.code, started.out, started.err)


def test_idempotent_command_is_retried_until_the_time_limit() -> None:
    with answering(None) as (url, _):
        began = time.monotonic()
        p2pctl("submit", "--", "true", P2P_URL=url, patience=1.2).refused(UNKNOWN, "it may have been done")
        assert time.monotonic() - began >= 1.2
    with answering(None, None, http_answer(b'{"status": 409, "detail": "no"}', "409 Conflict")) as (url, asked):
        assert p2pctl("submit", "--", "true", P2P_URL=url).code not in (0, UNKNOWN)
    assert len(asked) == 3
    assert client.PATIENCE_SECONDS == 30


def test_unknown_outcome_is_exit_code_4() -> None:
    lost = http_answer(b'{"status": 504, "detail": "the leader gave no answer"}', "504 Gateway Timeout")
    for answer in (None, lost):
        with answering(answer) as (url, asked):
            p2pctl("cancel", "--queued", "--yes", P2P_URL=url).refused(UNKNOWN, "check before you repeat it")
        assert len(asked) == 1, "a request without an idempotency key is not resent"


@pytest.mark.parametrize("verb", ["uncordon", "drain"])
def test_mark_of_a_node_is_resent_while_its_outcome_is_unknown(verb: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "PAUSE_SECONDS", 0)
    lost = http_answer(b'{"status": 504, "detail": "the leader gave no answer"}', "504 Gateway Timeout")
    no_leader = http_answer(b'{"status": 503, "detail": "nothing was done"}', "503 Service Unavailable")
    with answering(lost, no_leader, http_answer(b'{"node": "n"}')) as (url, _):
        assert p2pctl("nodes", verb, "n", P2P_URL=url).code == DONE
    with answering(lost, no_leader) as (url, _):
        p2pctl("nodes", verb, "n", P2P_URL=url).refused(UNKNOWN, "check before you repeat it")


def test_followed_events_resume_after_the_node_is_killed(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--no-populate")
    job = p2pctl("submit", "--cpus", "0.1", "--", "sleep", "60", via=node).id
    node.wait_for(job, "running")
    following = begin("cluster", "events", "-f", via=node)
    assert following.stdout is not None
    while b"WORK_STARTED" not in (line := following.stdout.readline()):
        assert line
    node.kill()
    p2pctl("jobs", via=node).refused(UNREACHABLE, node.url)
    node.start()
    assert p2pctl("cancel", job, via=node).code == DONE
    seen = b""
    while b"WORK_CANCELLED" not in seen:
        seen = following.stdout.readline()
        assert seen, "the stream must resume after the restart"
    following.terminate()
    following.communicate(timeout=HUNG)


def test_frozen_node_times_out_and_a_waiting_notice_is_shown(idle_node: NodeProcess) -> None:
    main, side = pty.openpty()
    idle_node.freeze()
    try:
        asking = begin("--timeout", 0.5, "jobs", via=idle_node, stderr=side, more={"TERM": "xterm"})
        p2pctl("--timeout", 0.5, "jobs", via=idle_node).refused(UNREACHABLE, "no response in time")
        p2pctl("--timeout", 0.5, "cancel", "--queued", "--yes", via=idle_node).refused(UNKNOWN, "it may have been done")
        asking.communicate(timeout=HUNG)
        os.close(side)
        told = os.read(main, 65_536).decode()
    finally:
        idle_node.thaw()
        os.close(main)
    assert asking.returncode == UNREACHABLE
    assert f"waiting for {idle_node.url}" in told
    assert "no response in time" in told


def test_closed_stdout_and_stderr_cause_no_error(idle_node: NodeProcess) -> None:
    for closing in (">&-", "2>&-", ">&- 2>&-"):
        line = f'"{sys.executable}" -m p2p jobs {closing}'
        done = subprocess.run(
            ["bash", "-c", line], env=environment(idle_node), cwd=ROOT, capture_output=True, timeout=HUNG
        )
        assert (done.returncode, done.stderr) == (DONE, b"")


def test_unencodable_characters_cause_no_error(idle_node: NodeProcess) -> None:
    job = p2pctl("submit", "--name", "训练 …", "--gpus", 64, "--", "true", via=idle_node).id
    for words in (["--help"], ["jobs"], ["cluster", "top"]):
        said = cli_process.p2pctl(*words, via=idle_node, PYTHONIOENCODING="latin-1:strict")
        assert (said.code, said.err) == (DONE, "")
    assert p2pctl("cancel", job, via=idle_node).code == DONE


# -- secrets and usage errors ------------------------------------------------------------------------------------------


def test_the_token_is_in_no_process_list_and_in_no_message(tmp_path: Path) -> None:
    secret = "a-secret-that-is-only-for-the-tests"
    file = tmp_path / "token"
    file.write_text(secret)
    file.chmod(0o600)
    node = NodeProcess(tmp_path / "n1", ["--no-populate", "--auth-token-file", str(file)])
    node.token = secret
    try:
        node.start()
        job = p2pctl("submit", "--token-file", file, "--cpus", "0.1", "--", "sleep", "60", via=node).id
        following = begin("--token-file", file, "logs", "-f", job, via=node)
        wait_until(lambda: node.job(job)["state"] == "running")
        assert not any(secret in word for word in psutil.Process(following.pid).cmdline())
        told = p2pctl("cancel", job, via=node, RINGRIFT_CLUSTER_AUTH_TOKEN="wrong-" + secret)
        told.refused(REFUSED, "--token-file")
        assert secret not in told.err + told.out
        assert p2pctl("cancel", job, via=node, RINGRIFT_CLUSTER_AUTH_TOKEN=secret).code == DONE
        out, err = following.communicate(timeout=HUNG)
        assert (following.returncode, out, err) == (0, b"", b"")
    finally:
        node.destroy()
    for words in (["--token", secret], [f"--token={secret}"], ["--auth-token", secret]):
        said = p2pctl("status", *words)
        said.refused(USAGE, "the token is never given on the command line")
        assert secret not in said.err
    bad = "line one\nline two of it"
    said = p2pctl("status", RINGRIFT_CLUSTER_AUTH_TOKEN=bad)
    said.refused(USAGE, "token")
    assert "line two" not in said.err


@pytest.mark.parametrize(
    ("words", "says"),
    [
        ([], "missing command"),
        (["lead"], "there is no command 'lead'; did you mean 'cluster leader'?"),
        (["cluster", "voters", "lst"], "lst"),
        (["job"], "ID is missing"),
        (["jobs", "--limit", "x"], "--limit: must be a whole number, not 'x'"),
        (["submit"], "there is no command to submit"),
        (["submit", "--", ""], "there is no command to submit"),
        (["jobs", "--limit", "-1"], "--limit: must be 0 or more"),
        (["submit", "--file", "/nowhere.yaml"], "--file: /nowhere.yaml: No such file"),
        (["submit", "--file", "x", "--", "true"], "--file: cannot be combined with a command"),
        (["cancel", "--queued"], "--yes: required when there is no terminal"),
        (["cluster", "completion", "tcsh"], "SHELL: must be one of bash"),
        (["nodes", "drain", "n1", "--deadline", "x"], "--deadline: must be a time"),
        (["jobs", "schedules", "put", "x", "--", "true"], "--cron is missing"),
        (["submit", "--gpus", "0.5", "--", "true"], "--gpu-share"),
        (["cluster", "events", "--last", "-1"], "--last"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_usage_error_prints_one_line_and_a_hint(idle_node: NodeProcess, words: list[str], says: str) -> None:
    p2pctl(*words, via=idle_node).refused(USAGE, says)
    said = p2pctl("--json", *words, via=idle_node)
    told = json.loads(said.out)
    assert told["exit_code"] == USAGE
    assert says in told["error"]
