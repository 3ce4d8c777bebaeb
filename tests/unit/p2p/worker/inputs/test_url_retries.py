"""When a download over HTTP is tried again, and after which pause."""

from __future__ import annotations

import asyncio
import random
import time
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import chain, repeat
from threading import Thread
from types import SimpleNamespace

import pytest

from p2p.filestore import remote_fetch
from p2p.filestore.remote_fetch import TRIES, CannotFetch
from p2p.filestore.tree_cache import TreeCache
from p2p.worker.inputs.remote import RemoteInputs
from tests.unit.p2p.filestore.on_threads import FilesOnThreads
from tests.unit.p2p.monitoring.alerting.receiver import until
from tests.unit.p2p.worker.inputs.test_remote_inputs import job_with

CONTENT, PART = random.Random(0).randbytes(1_000_000), 100_000


class Handler(BaseHTTPRequestHandler):
    """Each request takes a function from the server's `script`, which responds."""

    def do_GET(self):
        self.server.requests += 1
        next(self.server.script)(self)

    def respond(self, status, headers, body=b""):
        self.send_response(status)
        for name, value in {"ETag": '"1"', **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_): ...


def busy(retry_after, status=429):
    return lambda handler: handler.respond(status, {"Retry-After": retry_after})


def sends(most=None, *, ranges=True, chunked=False, admits=False, shift=0):
    """Disconnects after `most` bytes. With `admits`, a partial response says that it ends there."""

    def respond(handler):
        asked = handler.headers["Range"] if ranges else None
        start = int(asked.removeprefix("bytes=").rstrip("-")) + shift if asked else 0
        body = CONTENT[start:][:most]
        end = start + len(body) if admits and asked else len(CONTENT)
        headers = {"Content-Range": f"bytes {start}-{end - 1}/{len(CONTENT)}"} if asked else {}
        if chunked:
            headers["Transfer-Encoding"], is_last = "chunked", start + len(body) == end
            body = b"%x\r\n%s%s" % (end - start, body, b"\r\n0\r\n\r\n" * is_last)
        else:
            headers["Content-Length"] = end - start
        handler.respond(206 if asked else 200, headers, body)

    return respond


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url, server.requests = f"http://127.0.0.1:{server.server_port}/data", 0
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def pauses(monkeypatch):
    found = []
    monkeypatch.setattr(remote_fetch, "time", SimpleNamespace(sleep=lambda seconds: seconds and found.append(seconds)))
    return found


@pytest.fixture
def fetch(server, pauses, tmp_path):
    def fetch(*script, mark=""):
        """The last response is repeated."""
        server.script = chain(script, repeat(script[-1]))
        remote_fetch.fetch(server.url, tmp_path / "content", mark)
        return (tmp_path / "content").read_bytes() == CONTENT

    return fetch


@pytest.mark.parametrize("how", [{}, {"chunked": True}, {"admits": True}], ids=["plain", "chunked", "short ranges"])
def test_tries_that_make_progress_are_not_counted(fetch, server, how):
    assert fetch(sends(PART, **how))
    assert server.requests >= len(CONTENT) // PART


@pytest.mark.parametrize(
    "response",
    [sends(1), sends(1, admits=True), sends(PART, ranges=False)],
    ids=["one byte", "ranges of one byte", "no ranges"],
)
def test_download_without_real_progress_fails(fetch, server, response):
    with pytest.raises(CannotFetch, match=r"ended after \d+ of 1000000 bytes"):
        fetch(response)
    assert server.requests <= TRIES + 1


def test_starting_again_is_no_progress(fetch, server):
    with pytest.raises(CannotFetch):
        fetch(*[sends(PART, ranges=False), sends(PART)] * 20, sends())
    assert server.requests == TRIES + 2


@pytest.mark.parametrize("shift", [-7, 7])
def test_range_that_was_not_requested_is_not_appended(fetch, shift):
    assert fetch(sends(PART), sends(shift=shift), sends())


@pytest.mark.parametrize("status", [429, 503])
def test_requested_pause_is_kept(fetch, pauses, status):
    assert fetch(busy(120, status), sends())
    assert pauses == [120]


@pytest.mark.parametrize(
    "written",
    [lambda at: formatdate(at, usegmt=True), lambda at: time.asctime(time.gmtime(at))],
    ids=["usual", "without a time zone"],
)
def test_pause_may_be_given_as_a_date(fetch, pauses, monkeypatch, written):
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "JST-9")
            patch.setattr(time, "time", lambda: 1_800_000_000.0)
            time.tzset()
            assert fetch(busy(written(time.time() + 300)), sends())
    finally:
        time.tzset()
    assert pauses == [300]


@pytest.mark.parametrize("value", ["0", "-5", "nan", "1e9", "soon", "²", "Wed, 21 Oct 2015 07:28:00 GMT"])
def test_invalid_or_past_value_gives_the_usual_pauses(fetch, pauses, value):
    with pytest.raises(CannotFetch, match=r"429 Too Many Requests$"):
        fetch(busy(value))
    assert pauses == [1, 2, 3, 4]


@pytest.mark.parametrize("value", ["3600", "9" * 5_000, "Fri, 31 Dec 9999 23:59:59 GMT"], ids=["hour", "huge", "date"])
def test_excessive_pause_fails_the_download_immediately(fetch, server, pauses, value):
    with pytest.raises(CannotFetch, match="429 Too Many Requests, and the server asks to wait for more than 10 min"):
        fetch(busy(value))
    assert (server.requests, pauses) == (1, [])


def test_pauses_without_progress_are_limited_in_total(fetch, pauses):
    with pytest.raises(CannotFetch, match="asks to wait") as failure:
        fetch(busy(250), sends(PART), busy(250))
    assert pauses == [250] * 3 and failure.value.cause == remote_fetch.BUSY


def test_check_of_a_cached_copy_waits_for_a_busy_server(fetch, pauses):
    assert fetch(busy(120), sends(), mark='{"If-None-Match": "0"}')
    assert pauses == [120]


def test_changed_content_is_waited_for(fetch, pauses):
    assert fetch(sends(PART), busy(120), sends(), mark='{"If-None-Match": "0"}')
    assert pauses == [120]


@pytest.mark.system
async def test_job_shows_why_it_waits_and_can_be_cancelled(server, tmp_path):
    server.script, job, files = repeat(busy(500)), job_with(server.url), FilesOnThreads(tmp_path / "files")
    bringing = asyncio.create_task(RemoteInputs(files, TreeCache(files)).brought(job))
    try:
        await until(lambda: "(" in job.doing or bringing.done())
        reason = "the server responded with 429, and asked to wait for 8 min"
        assert job.doing == f"waiting for its input {server.url} ({reason})"
    finally:
        bringing.cancel()
        await asyncio.gather(bringing, return_exceptions=True)
        files.stop()
    assert server.requests == 1 and not list(files.store.downloads.iterdir())
