"""The requests that `top` sends, against a fake cluster of a thousand nodes."""

from __future__ import annotations

import json
import socket
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from p2p.cli.top.fetch import MAX_ADDRESSES, MAX_SAMPLED, PACE, Fetcher
from p2p.system.errors import TargetUnreachable
from tests.support.nodes import wait_until

NODES, JOBS = 1_000, 100_000


class FakeCluster(ThreadingHTTPServer):
    """A fake node that records its requests."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.asked: list[str] = []
        self.broken: set[str] = set()
        self.slow = 0.0
        self.cancelled: list[str] = []
        row = {"state": "alive", "role": "worker", "running_jobs": 1, "address": "192.0.2.9:8770", "resources": {}}
        peers = {f"node-{n:04}": row | {"address": f"192.0.2.{n % 250}:{9_000 + n}"} for n in range(NODES)}
        self.status = {
            "node_id": "node-0000",
            "leader_id": "node-0000",
            "term": 3,
            "voters": ["node-0000"],
            "peers": peers,
            "work_queue": {"by_state": {"pending": JOBS}},
        }

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_address[1]}"

    def answer(self, path: str, query: dict[str, list[str]]) -> tuple[int, dict[str, Any]]:
        if path in self.broken:
            return 503, {"detail": "there is no leader"}
        if path == "/status":
            time.sleep(self.slow)
            return 200, self.status
        if path in ("/jobs", "/job_list"):
            limit = int(query["limit"][0])
            job = {"kind": "command", "state": query.get("state", ["pending"])[0], "command": ["x"]}
            return 200, {"jobs": [job | {"id": f"j{n}"} for n in range(limit)], "cursor": "9"}
        if path.startswith("/nodes/"):
            return 200, {"at": [time.time()], "cpu_percent": [12.5], "memory_mb": 9, "memory_used_mb": [3], "gpus": []}
        return 200, {}


class _Handler(BaseHTTPRequestHandler):
    server: FakeCluster

    def do_GET(self) -> None:
        parts = urlsplit(self.path)
        self.server.asked.append(self.path)
        self._tell(*self.server.answer(parts.path, parse_qs(parts.query)))

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.cancelled.append(self.path)
        self._tell(409, {"detail": "it is over already"})

    def _tell(self, status: int, body: dict[str, Any]) -> None:
        raw = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(raw)))
        self.end_headers()
        self.wfile.write(raw)

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


@pytest.fixture
def server() -> Iterator[FakeCluster]:
    with FakeCluster() as made:
        thread = threading.Thread(target=made.serve_forever, args=(0.02,))
        thread.start()
        yield made
        made.shutdown()
        thread.join(10)


class Pauses(threading.Event):
    """Replaces the event that a fetcher waits on between rounds. It records each timeout and returns after 10 ms."""

    def __init__(self) -> None:
        super().__init__()
        self.asked_for: list[float | None] = []

    def wait(self, timeout: float | None = None) -> bool:
        self.asked_for.append(timeout)
        return super().wait(0.01)


def test_refresh_of_a_huge_cluster_sends_only_bounded_requests(server: FakeCluster) -> None:
    fetcher = Fetcher(server.url, None, interval=1.0)
    fetcher.jobs_wanted = 80
    state = fetcher.once()
    assert state.picture is not None
    assert (state.picture.nodes_in_all, len(state.picture.jobs), state.picture.more_jobs) == (NODES, 80, True)
    assert state.picture.by_state["pending"] == JOBS
    limits = [int(parse_qs(urlsplit(path).query)["limit"][0]) for path in server.asked if path.startswith("/job")]
    assert limits and max(limits) == 80
    sampled = [path for path in server.asked if path.startswith("/nodes/")]
    assert 0 < len(sampled) <= MAX_SAMPLED
    assert sum(path.startswith("/work_queue/history") for path in server.asked) == 1, "the history changes slowly"
    assert state.picture.nodes[0].sample is not None
    assert state.picture.nodes[0].sample.cpu == 12.5
    assert len(fetcher._addresses) <= MAX_ADDRESSES


def test_slow_cluster_is_polled_less_often(server: FakeCluster) -> None:
    server.slow = 0.2
    fetcher = Fetcher(server.url, None, interval=0.2)
    pauses = fetcher._wake = Pauses()
    fetcher.start()
    try:
        wait_until(lambda: pauses.asked_for)
    finally:
        fetcher.stop()
    assert pauses.asked_for[0] is not None and pauses.asked_for[0] >= 0.2 * PACE, "the response took 0.2 s"


def test_optional_requests_that_are_rejected_are_skipped(server: FakeCluster) -> None:
    server.broken = {"/work_queue/history", "/alerts", "/nodes", "/nodes/node-0000/history"}
    found = Fetcher(server.url, None, interval=1.0).once().picture
    assert found is not None
    assert (found.ends, found.alerts, len(found.nodes)) == ((), (), NODES)


def test_jobs_are_shown_without_queue_counts(server: FakeCluster) -> None:
    server.status = server.status | {"work_queue": None}
    found = Fetcher(server.url, None, interval=1.0).once().picture
    assert found is not None
    assert found.jobs


def test_addresses_that_were_learnt_are_tried_when_the_first_is_gone(server: FakeCluster) -> None:
    with FakeCluster() as other:
        thread = threading.Thread(target=other.serve_forever, args=(0.02,))
        thread.start()
        other.status = other.status | {"node_id": "node-0001"}
        told = {"state": "alive", "role": "follower", "address": other.url.removeprefix("http://")}
        server.status = server.status | {"peers": {"node-0001": told}}
        fetcher = Fetcher(server.url, None, interval=1.0)
        fetcher.refresh()
        server.broken = {"/status"}
        fetcher.refresh()
        state = fetcher.state
        other.shutdown()
        thread.join(10)
    assert state.picture is not None
    assert (state.picture.asked, state.trouble, state.address) == ("node-0001", "", other.url)


def test_last_data_is_kept_with_an_error_when_no_node_responds(server: FakeCluster) -> None:
    server.status = server.status | {"peers": {}}
    fetcher = Fetcher(server.url, None, interval=1.0)
    fetcher.refresh()
    before = fetcher.state.picture
    server.broken = {"/status"}
    fetcher.refresh()
    assert (fetcher.state.picture, bool(fetcher.state.trouble)) == (before, True)
    server.broken = set()
    fetcher.refresh()
    assert fetcher.state.trouble == ""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # reserved but not listening, so connections are refused
        with pytest.raises(TargetUnreachable):
            Fetcher(f"http://127.0.0.1:{closed.getsockname()[1]}", None, interval=1.0).once()


def test_rejected_cancel_is_reported(server: FakeCluster) -> None:
    fetcher = Fetcher(server.url, None, interval=30.0)
    fetcher.start()
    try:
        wait_until(lambda: fetcher.state.picture)
        fetcher.cancel("j1/../../admin")
        wait_until(lambda: fetcher.state.message)
        assert fetcher.state.message == "j1/../../admin was not cancelled: it is over already"
        assert server.cancelled == ["/jobs/j1%2F..%2F..%2Fadmin/cancel"], "the id is escaped in the path"
        fetcher.clear_message()
        assert fetcher.state.message == ""
    finally:
        fetcher.stop()


def test_paused_fetcher_stops_polling_but_still_cancels(server: FakeCluster) -> None:
    fetcher = Fetcher(server.url, None, interval=0.2)
    pauses, samples = fetcher._wake, fetcher._wake_samples = Pauses(), Pauses()

    def rounds(count: int) -> None:
        """Wait until each thread has done `count` more iterations."""
        wanted = [len(its.asked_for) + count for its in (pauses, samples)]
        wait_until(lambda: all(len(its.asked_for) >= n for its, n in zip((pauses, samples), wanted, strict=True)))

    fetcher.start()
    try:
        wait_until(lambda: fetcher.state.picture)
        fetcher.paused = True
        fetcher.cancel("j1")
        wait_until(lambda: server.cancelled)
        rounds(2)  # requests in flight finish
        settled = len(server.asked)
        rounds(5)
        assert len(server.asked) == settled
    finally:
        fetcher.stop()
