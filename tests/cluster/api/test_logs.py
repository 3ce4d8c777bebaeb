"""``/jobs/{id}/logs`` on one node: offsets, ranges, the size cap, and resuming a follow."""

from __future__ import annotations

import http.client
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cluster.streams import Stream, streaming
from tests.support.logs import NUMBERS, Reader, numbered
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG

CAP = 1 << 20
WRITTEN = b"".join(b"line %d\n" % n for n in range(1_000))


@pytest.fixture(scope="module")
def capped(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node that keeps 1 MiB of each stream."""
    with NodeProcess(tmp_path_factory.mktemp("capped"), ["--no-populate"], {"work": {"log_cap_mb": 1}}) as node:
        yield node


@pytest.fixture(scope="module")
def ended(capped: NodeProcess) -> str:
    """A job that has written `WRITTEN`."""
    job = capped.submit(command=["python", "-c", "for n in range(1000): print('line', n)"], requires={"cpus": 0})
    capped.wait_for(job, "completed")
    return job


@pytest.fixture
def gate(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


# Writes `lines` numbered lines for each file ``gate.0``, ``gate.1``, … that appears, and exits when ``gate`` exists.
STEPS = (
    "import os, sys, time\n"
    "gate, lines, n = sys.argv[1], int(sys.argv[2]), 0\n"
    "while not os.path.exists(gate):\n"
    "    if os.path.exists(f'{gate}.{n}'):\n"
    "        os.write(1, b''.join(b'%08d\\n' % (n * lines + k) for k in range(lines)))\n"
    "        n += 1\n"
    "    else:\n"
    "        time.sleep(0.01)\n"
)


def in_steps(node: NodeProcess, gate: Path, lines: int) -> str:
    command = ["python", "-c", STEPS, str(gate), str(lines)]
    return node.submit(command=command, requires={"cpus": 0}, max_attempts=1)


def step(gate: Path, n: int) -> None:
    Path(f"{gate}.{n}").touch()


def until(gate: object, then: str = "true") -> str:
    return f'while [ ! -e "{gate}" ]; do sleep 0.02; done; {then}'


def shell(node: NodeProcess, script: str, **more: object) -> str:
    return node.submit(command=["sh", "-c", script], **{"requires": {"cpus": 0}, **more})


def get(
    node: NodeProcess, job: str, query: str = "", *, method: str = "GET", **headers: str
) -> tuple[int, dict[str, str], bytes]:
    connection = http.client.HTTPConnection(node.host, node.port, timeout=HUNG)
    try:
        connection.request(method, f"/jobs/{job}/logs{query}", headers=headers)
        response = connection.getresponse()
        return response.status, {name.lower(): value for name, value in response.getheaders()}, response.read()
    finally:
        connection.close()


SIZE = len(WRITTEN)
RANGES = {
    "first": ("bytes=0-9", 0, 10),
    "middle": ("bytes=100-199", 100, 200),
    "from": (f"bytes={SIZE - 5}-", SIZE - 5, SIZE),
    "beyond-the-end": (f"bytes=10-{SIZE * 2}", 10, SIZE),
    "last": ("bytes=-7", SIZE - 7, SIZE),
    "more-than-there-is": (f"bytes=-{SIZE * 2}", 0, SIZE),
    "one": ("bytes=0-0", 0, 1),
}


@pytest.mark.parametrize(("header", "begin", "end"), RANGES.values(), ids=RANGES.keys())
def test_range_request_gets_206(capped: NodeProcess, ended: str, header: str, begin: int, end: int) -> None:
    status, headers, body = get(capped, ended, Range=header)
    assert (status, body) == (206, WRITTEN[begin:end])
    assert headers["content-range"] == f"bytes {begin}-{end - 1}/{SIZE}"
    assert (headers["content-length"], headers["accept-ranges"]) == (str(end - begin), "bytes")


@pytest.mark.parametrize("header", [f"bytes={SIZE}-", f"bytes={SIZE + 9}-{SIZE + 10}"])
def test_unsatisfiable_range_gets_416(capped: NodeProcess, ended: str, header: str) -> None:
    status, headers, _ = get(capped, ended, Range=header)
    assert (status, headers["content-range"]) == (416, f"bytes */{SIZE}")
    assert headers["content-type"] == "application/problem+json"
    assert (headers["x-p2p-log-start"], headers["x-p2p-log-size"]) == ("0", str(SIZE))


@pytest.mark.parametrize("header", ["bytes", "bytes=-", "bytes=5-2", "lines=1-2", "bytes=0-1,5-6", "bytes=a-b"])
def test_invalid_range_is_ignored(capped: NodeProcess, ended: str, header: str) -> None:
    assert get(capped, ended, Range=header)[::2] == (200, WRITTEN)


PLACES = {
    "offset": ("?offset=10", 10, SIZE),
    "offset-and-limit": ("?offset=10&limit=5", 10, 15),
    "limit": ("?limit=5", 0, 5),
    "nothing": ("?offset=10&limit=0", 10, 10),
    "at-the-end": (f"?offset={SIZE}", SIZE, SIZE),
    "tail-and-limit": ("?tail=2&limit=5", SIZE - 18, SIZE - 13),
    "follow-from": ("?offset=10&follow=1", 10, SIZE),
    "follow-and-limit": ("?offset=10&limit=7&follow=1", 10, 17),
    "tail": ("?tail=1", SIZE - 9, SIZE),
}


@pytest.mark.parametrize(("query", "begin", "end"), PLACES.values(), ids=PLACES.keys())
def test_offset_limit_and_tail_select_bytes_and_set_headers(
    capped: NodeProcess, ended: str, query: str, begin: int, end: int
) -> None:
    status, headers, body = get(capped, ended, query)
    assert (status, body) == (200, WRITTEN[begin:end])
    assert (headers["x-p2p-log-offset"], headers["x-p2p-log-start"]) == (str(begin), "0")
    assert (headers["x-p2p-log-size"], headers["x-p2p-node"], headers["x-p2p-attempt"]) == (str(SIZE), "n1", "1")


def test_head_request_reports_the_log_size(capped: NodeProcess, ended: str) -> None:
    for query in ("", "?follow=1", "?offset=5"):
        status, headers, body = get(capped, ended, query, method="HEAD")
        assert (status, headers["x-p2p-log-size"], body) == (200, str(SIZE), b"")


WRONG = {
    "offset-beyond": (f"?offset={SIZE + 1}", {}, 416, "offset"),
    "offset-negative": ("?offset=-1", {}, 422, "offset"),
    "offset-text": ("?offset=x", {}, 422, "offset"),
    "limit-negative": ("?limit=-1", {}, 422, "limit"),
    "tail-and-offset": ("?tail=1&offset=2", {}, 422, "tail"),
    "range-and-follow": ("?follow=1", {"Range": "bytes=0-1"}, 422, "Range"),
    "range-and-tail": ("?tail=1", {"Range": "bytes=0-1"}, 422, "Range"),
    "rank-unknown": ("?rank=3", {}, 404, "rank"),
    "rank-text": ("?rank=first", {}, 422, "rank"),
    "node-unknown": ("?node=nowhere", {}, 404, "node"),
    "node-and-rank": ("?node=n1&rank=0", {}, 422, "rank"),
    "attempt-unknown": ("?attempt=7", {}, 404, "attempt"),
    "no-such-parameter": ("?lines=7", {}, 422, "lines"),
}


@pytest.mark.parametrize(("query", "headers", "status", "field"), WRONG.values(), ids=WRONG.keys())
def test_invalid_query_names_the_bad_field(
    capped: NodeProcess, ended: str, query: str, headers: dict[str, str], status: int, field: str
) -> None:
    connection = http.client.HTTPConnection(capped.host, capped.port, timeout=HUNG)
    connection.request("GET", f"/jobs/{ended}/logs{query}", headers=headers)
    response = connection.getresponse()
    told = response.read().decode()
    connection.close()
    assert (response.status, f'"field": "{field}"' in told) == (status, True), told


def test_gang_member_is_selected_by_rank_or_node(capped: NodeProcess, ended: str) -> None:
    for query in ("?rank=0", "?node=n1"):
        assert get(capped, ended, query)[::2] == (200, WRITTEN)


def test_capped_log_keeps_the_newest_bytes_and_reports_those_dropped(capped: NodeProcess, gate: Path) -> None:
    job = in_steps(capped, gate, 100_000)
    for n in range(3):
        step(gate, n)
    wait_until(lambda: int(get(capped, job, method="HEAD")[1]["x-p2p-log-start"]) > CAP)
    gate.touch()
    capped.wait_for(job, "completed")
    _, headers, body = get(capped, job)
    start, size = int(headers["x-p2p-log-start"]), int(headers["x-p2p-log-size"])
    word, _, rest = body.partition(b"\n")
    assert word == b"[p2p: %d bytes were dropped here, the log is capped]" % start
    assert rest == numbered(start, size)
    assert CAP // 2 <= len(rest) <= CAP
    assert int(headers["x-p2p-log-offset"]) + len(body) == size, "offset plus length must equal the log size"
    # A request with an offset gets only log bytes, without the notice.
    _, headers, body = get(capped, job, "?offset=5&limit=100")
    assert (headers["x-p2p-log-offset"], body) == (str(start), numbered(start, start + 100))
    status, headers, body = get(capped, job, Range=f"bytes=5-{start + 99}")
    assert (status, headers["content-range"]) == (206, f"bytes {start}-{start + 99}/{size}")
    assert body == numbered(start, start + 100)
    assert get(capped, job, Range=f"bytes=5-{start - 1}")[0] == 416
    assert get(capped, job, "?tail=3")[2] == numbered(size - 27, size)


def test_follower_loses_and_repeats_nothing_while_the_cap_drops_old_bytes(capped: NodeProcess, gate: Path) -> None:
    """The follower disconnects after each step and resumes from its offset."""
    lines, steps = 20_000, 8
    job = in_steps(capped, gate, lines)
    capped.wait_for(job, "running")
    reader = Reader(capped, job)
    for n in range(steps):
        step(gate, n)
        for piece in reader.pieces(follow=1, limit=(n + 1) * 9 * lines - reader.at):
            assert piece == numbered(reader.at, reader.at + len(piece))
    gate.touch()
    assert capped.wait_for(job, "completed")["exit_code"] == 0
    head = get(capped, job, method="HEAD")[1]
    assert (reader.at, reader.skipped) == (int(head["x-p2p-log-size"]), 0) == (9 * lines * steps, 0)
    assert int(head["x-p2p-log-start"]) > 0


def test_slow_reader_is_notified_of_dropped_bytes(capped: NodeProcess, gate: Path) -> None:
    """A reader that gave an offset is disconnected. Other readers get a notice with the size of the gap."""
    flood = 32 << 20  # more than any socket buffer holds
    job = shell(capped, f"echo begin; {until(gate)}; head -c {flood} /dev/zero | tr '\\0' x; {until(f'{gate}.1')}")
    capped.wait_for(job, "running")
    with (
        streaming(capped, f"/jobs/{job}/logs?follow=1&offset=0") as counts,
        streaming(capped, f"/jobs/{job}/logs?follow=1") as reads,
    ):
        assert counts.line() == reads.line() == "begin\n"
        gate.touch()
        wait_until(lambda: int(get(capped, job, method="HEAD")[1]["x-p2p-log-size"]) > flood)
        wait_until(lambda: int(get(capped, job, method="HEAD")[1]["x-p2p-log-start"]) > flood - CAP)
        Path(f"{gate}.1").touch()
        with pytest.raises((http.client.HTTPException, OSError)):
            counts.response.read()
        assert b"bytes were dropped here" in reads.response.read()


def test_log_is_followed_from_before_the_job_starts_until_it_exits(capped: NodeProcess, gate: Path) -> None:
    """Binary output passes through unchanged."""
    first = shell(capped, until(f"{gate}.0"))
    script = rf"printf 'one\n'; {until(f'{gate}.1')}; printf '\377\000\r\n'; {until(gate)}"
    job = shell(capped, script, depends_on=[first])
    assert capped.request("GET", f"/jobs/{job}/logs") == (200, "")
    with ThreadPoolExecutor(1) as pool:
        following = pool.submit(Stream, capped, f"/jobs/{job}/logs?follow=1&offset=0")  # blocks until the log exists
        Path(f"{gate}.0").touch()
        stream = following.result()
    assert stream.line() == "one\n"
    Path(f"{gate}.1").touch()
    assert stream.response.readline() == b"\xff\x00\r\n"
    capped.wait_for(job, "running")
    gate.touch()
    assert stream.rest() == ""
    stream.close()


def test_run_of_an_array_that_is_still_to_come_has_an_empty_log(capped: NodeProcess) -> None:
    array = capped.submit(command=["true"], array="0-2%1", requires={"gpus": 64})
    assert capped.request("GET", f"/jobs/{array}.2/logs") == (200, "")
    capped.request("POST", f"/jobs/{array}/cancel")


def test_follower_disconnects_are_harmless_and_cancel_closes_the_stream(capped: NodeProcess, gate: Path) -> None:
    job = shell(capped, f"echo one; {until(gate)}", grace_seconds=0)
    capped.wait_for(job, "running")
    for _ in range(3):
        with streaming(capped, f"/jobs/{job}/logs?follow=1") as stream:
            assert stream.line() == "one\n"
    with streaming(capped, f"/jobs/{job}/logs?follow=1") as stream:
        assert stream.line() == "one\n"
        assert capped.request("POST", f"/jobs/{job}/cancel", {})[0] == 200
        assert stream.rest() == ""
    assert "Traceback" not in capped.log_text


def test_follow_continues_after_the_job_truncates_its_log(capped: NodeProcess, gate: Path) -> None:
    emptied = Path(f"{gate}.1")
    job = shell(capped, f"echo the first; {until(emptied)}; : > stdout; echo two; {until(gate)}")
    capped.wait_for(job, "running")
    with streaming(capped, f"/jobs/{job}/logs?follow=1") as stream:
        assert stream.line() == "the first\n"
        emptied.touch()
        assert stream.line() == "two\n"
        gate.touch()
        assert stream.rest() == ""


def test_follower_is_disconnected_by_a_node_stop_and_resumes_after_restart(capped: NodeProcess, gate: Path) -> None:
    """A clean end of stream means that the log is complete, so a node stop must not look like one."""
    command = ["python", "-c", NUMBERS, str(gate), "100", "0.02"]
    job = capped.submit(command=command, requires={"cpus": 0}, max_attempts=1)
    capped.wait_for(job, "running")
    reader = Reader(capped, job)
    pieces = reader.pieces(follow=1)
    next(pieces)
    capped.kill(15)
    with pytest.raises((http.client.HTTPException, OSError)):
        for piece in pieces:
            assert piece == numbered(reader.at, reader.at + len(piece))
    before = reader.at
    capped.start()
    for offset, piece in reader.all():
        assert piece == numbered(offset, offset + len(piece))
        if reader.at > before:
            gate.touch()
    assert reader.at > before and reader.skipped == 0
    assert reader.at == int(get(capped, job, method="HEAD")[1]["x-p2p-log-size"])
    assert capped.wait_for(job, "completed")["attempt"] == 1
