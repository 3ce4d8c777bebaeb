"""What ``run`` writes to a redirected standard output, and reports about it, for each way in which a log can end."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest

from p2p.cli import follow
from p2p.cli.client import CliClient
from p2p.cli.jobs.log_lines import last_frame, last_lines
from p2p.cli.output import terminal
from p2p.cli.run import streams
from tests.support.servers.scripted_node import Request, reply, scripted

COPY = "X-P2P-Log-Copied-At: 1000\r\n"
Query = dict[str, str]


def log(query: Query, data: bytes, *, start: int = 0, breaks_at: int | None = None, headers: str = "") -> bytes:
    """The response of a node whose log `data` is kept from `start` on."""
    if int(query["offset"]) > len(data):
        return reply(416, detail="beyond the end")
    offset = max(int(query["offset"]), start)
    body = data[offset:][: int(query.get("limit", len(data)))]
    head = (
        f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(body)}\r\nX-P2P-Attempt: {query['attempt']}\r\n"
        f"X-P2P-Log-Offset: {offset}\r\nX-P2P-Log-Size: {len(data)}\r\n{headers}\r\n"
    )
    return head.encode() + body[:breaks_at]


@pytest.fixture
def run(capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    """Follows a job that completes, and returns the exit code, the output and the closing lines."""
    monkeypatch.setattr(follow, "AGAIN_SECONDS", 0.001)

    def run(stdout: Callable[[Query], bytes], attempts: int = 1, **fields: Any) -> tuple[int, bytes, str]:
        record: Any = {"id": "j", "number": 7, "state": "completed", "attempt": attempts, "started_at": 1, **fields}

        def respond(request: Request) -> bytes:
            query = dict(parse_qsl(urlsplit(request.path).query))
            if "stream" not in query:
                return reply(**record)
            return stdout(query) if query["stream"] == "stdout" else log({"offset": "0", **query}, b"")

        with scripted(respond) as node:
            first = record | {"state": "running", "attempt": 1}
            followed = streams.follow_job(
                CliClient([node.url]), first, lambda _: None, None, quiet=False, p2pctl="p2pctl"
            )
        return followed.exit_code, capfdbinary.readouterr().out, "\n".join(followed.closing_lines)

    return run


def test_broken_connections_lose_and_repeat_nothing(run) -> None:
    data = bytes(range(256))
    assert run(lambda query: log(query, data, breaks_at=100 if "follow" in query else None)) == (0, data, "")


def test_bytes_that_are_dropped_between_two_connections_are_counted(run) -> None:
    code, out, said = run(lambda query: log(query, b"0123456789", start=7 if int(query["offset"]) else 0, breaks_at=3))
    assert (code, out) == (1, b"012789") and "incomplete: 4 bytes" in said


@pytest.mark.parametrize(
    "stdout", [lambda query: log(query, b"a", headers=COPY), lambda _: reply(404, detail="gone")], ids=["copy", "gone"]
)
def test_unavailable_end_is_an_error_only_in_the_last_attempt(run, stdout) -> None:
    code, _, said = run(stdout)
    assert code == 1 and "incomplete" in said and said.endswith("p2pctl run --attach 7")
    code, _, said = run(lambda query: stdout(query) if query["attempt"] == "1" else log(query, b"b"), attempts=2)
    assert code == 0 and "may lack the end of what attempt 1 printed" in said


def test_retry_is_not_reported_if_only_the_last_attempt_printed(run) -> None:
    assert run(lambda query: log(query, b"" if query["attempt"] == "1" else b"row"), attempts=2) == (0, b"row", "")


@pytest.mark.parametrize(("final", "why"), [(b"a", "overwrote"), (b"xyz", "overwrote"), (b"abcd", "last 2 bytes")])
def test_log_that_differs_from_what_was_copied_is_an_error(run, final: bytes, why: str) -> None:
    code, _, said = run(lambda query: log(query, b"ab" if "follow" in query else final))
    assert code == 1 and why in said


def test_failed_job_keeps_its_exit_code(run) -> None:
    code, _, said = run(lambda query: log(query, b"abc", start=1), state="failed", exit_code=3)
    assert code == 3 and "incomplete" in said


def test_lines_of_a_gang_get_no_prefix_and_no_newline(run) -> None:
    code, out, _ = run(lambda query: log(query, b"row\n" if query["rank"] == "0" else b"\xff"), nodes=2)
    assert code == 0 and out in (b"row\n\xff", b"\xffrow\n")


@pytest.mark.parametrize(
    ("cause", "second", "expected"),
    [("needs_log_files", b"a\nb\nc\n", b"a\nb\nc\n"), ("needs_log_files", b"a\nx\n", b"a\nb\na\nx\n"),
     ("needs_log_files", b"a\n", b"a\nb\na\n"), ("exit", b"a\nb\nc\n", b"a\nb\na\nb\nc\n")],
    ids=["same start", "other start", "shorter", "ordinary retry"],
)  # fmt: skip
def test_repetition_with_log_files_does_not_print_the_same_start_twice(run, cause, second, expected) -> None:
    def stdout(query: Query) -> bytes:
        return log(query, b"a\nb\n" if query["attempt"] == "1" else second, breaks_at=3 if "follow" in query else None)

    history = [{"attempt": 1, "state": "pending", "worker": "n1", "reason": f"retry: {cause}"}]
    code, out, said = run(stdout, attempts=2, piped_logs=True, history=history)
    assert (code, out, "lines may be repeated" in said) == (0, expected, out != second)


def test_gang_gets_a_pointer_to_the_log_of_one_rank(run) -> None:
    assert run(lambda query: log(query, b"row\n"), nodes=2)[2].endswith("p2pctl logs 7 --rank 0")
    assert run(lambda query: log(query, b""), nodes=2)[2] == ""


def test_full_disk_is_an_error(run, monkeypatch: pytest.MonkeyPatch) -> None:
    def write_bytes(descriptor: int, data: bytes) -> None:
        if data:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(terminal, "write_bytes", write_bytes)
    code, _, said = run(lambda query: log(query, b"row"))
    assert code == 1 and os.strerror(errno.ENOSPC) in said


def test_debugger_gets_a_pointer_to_a_shell(run) -> None:
    _, _, said = run(lambda query: log(query, b""), state="failed", exit_code=1, failure="exit code 1: bdb.BdbQuit")
    assert said.endswith("p2pctl jobs shell 7")


def test_time_limit_ends_the_wait_for_the_log_on_a_dead_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "AGAIN_SECONDS", 0.001)
    monkeypatch.setattr(follow, "OVERTIME_SECONDS", 0.0)
    record: Any = {"id": "j", "state": "completed", "attempt": 1}
    has_returned = threading.Event()

    def respond(request: Request) -> bytes:
        has_returned.wait(follow.LAST_WORDS_SECONDS - 1)
        return log({"offset": "0", "attempt": "1"}, b"")

    with scripted(respond) as node:
        sinks = {follow.JobLogStream("stdout"): bytearray().extend}
        output = follow.JobOutput(CliClient([node.url]), "j", sinks, (said := []).append, follow.LogSelection())
        output.follow(strict=False, until=0.0, record=record)
        has_returned.set()
    assert said == ["some of its output is unavailable: its node does not respond"]


def test_progress_bar_is_whole_in_json_and_is_shown_by_its_last_frame() -> None:
    with scripted(lambda _: log({"offset": "0", "attempt": "1"}, b"\r 0%\r 90%\x1b[A\r")) as node:
        line = last_lines(CliClient([node.url]), "j", print)["stderr"]
    assert (line, last_frame(line)) == ("0%\r 90%\x1b[A", "90%")


def test_node_is_named_before_output_that_arrives_while_the_job_is_still_claimed(monkeypatch) -> None:
    record: Any = {"id": "j", "number": 7, "state": "claimed", "attempt": 1, "worker": "n1", "started_at": 1}
    lines: list[str | bytes] = []
    monkeypatch.setattr(streams, "is_redirected", lambda: False)
    monkeypatch.setattr(streams, "sinks_of", lambda record: {follow.JobLogStream("stdout"): lines.append})

    def respond(request: Request) -> bytes:
        query = dict(parse_qsl(urlsplit(request.path).query))
        if "stream" in query:
            return log({"offset": "0", **query}, b"first line")
        return reply(**record | {"state": "completed" if b"first line" in lines else "claimed"})

    with scripted(respond) as node:
        streams.follow_job(CliClient([node.url]), record, lines.append, None, quiet=False, p2pctl="p2pctl")
    assert lines.index("running on n1") < lines.index(b"first line")
