"""URL inputs are downloaded once, and again when they change."""

from __future__ import annotations

import asyncio
import base64
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from email.utils import formatdate, parsedate_to_datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import groupby
from pathlib import Path
from threading import Thread
from types import SimpleNamespace
from typing import Any

import pytest

from p2p.filestore import remote_fetch
from p2p.filestore.drivers import missing_driver_message
from p2p.filestore.tree_cache import TreeCache
from p2p.transfer.download import Unavailable
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.inputs import remote as remote_inputs
from p2p.worker.inputs.remote import RemoteInputs
from tests.support.patience import HUNG
from tests.unit.p2p.filestore.on_threads import FilesOnThreads

pytestmark = pytest.mark.system
NOW = 1_000  # on the clock of the server


class Server(ThreadingHTTPServer):
    """Serves `content` at every path except /gone. If `breaks_after` is set, disconnects once after that many bytes."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.content, self.breaks_after = b"first", 0
        self.modified = 0
        self.answered = Counter[int]()
        self.requests: list[tuple[str, str | None]] = []  # the path and the Authorization header of each


class _Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        self.server.requests.append((self.path, self.headers.get("Authorization")))
        if self.path.startswith("/no-bots") and self.headers["User-Agent"].startswith("Python-urllib"):
            self.send_error(403)  # as Cloudflare's browser check does
            return
        if self.path.startswith("/redirect?"):
            self.send_response(302)
            self.send_header("Location", self.path.partition("?")[2])
            self.end_headers()
            return
        content, tag = self.server.content, f'"{hash(self.server.content)}"'
        begin, status = 0, 200
        if self.path.startswith("/gone"):
            content, status = b"", 404
        elif self.headers.get("If-None-Match") == tag:
            content, status = b"", 304
        elif self.headers.get("Range") and self.headers.get("If-Range") == tag:
            begin, status = int(self.headers["Range"].removeprefix("bytes=").rstrip("-")), 206
        self.server.answered[status] += 1
        self.send_response(status)
        self.send_header("ETag", tag)
        self.send_header("Content-Length", str(len(content) - begin))
        self.end_headers()
        end = begin + self.server.breaks_after if self.server.breaks_after else len(content)
        self.server.breaks_after = 0
        self.wfile.write(content[begin:end])

    def log_message(self, format: str, *args: Any) -> None: ...


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
async def files(tmp_path: Path) -> AsyncIterator[FilesOnThreads]:
    files = FilesOnThreads(tmp_path / "files")
    yield files
    files.stop()


def job_with(url: str) -> Any:
    return SimpleNamespace(spec=ClaimedSpec({"inputs": {"data": {"url": url}}}), doing="", ended=False, secrets=None)


async def bring(files: FilesOnThreads, url: str) -> dict[str, bytes]:
    """Return the input's files by path. A single file has the empty path."""
    found = await RemoteInputs(files, TreeCache(files)).brought(job_with(url))
    tree = files.store.tree(str(found["data"]["root"]))
    return {entry.path.decode(): files.store.object_path(entry.object).read_bytes() for entry in tree.entries}


async def test_a_file_is_fetched_once_and_again_when_it_has_changed(
    files: FilesOnThreads, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    remote, url = RemoteInputs(files, TreeCache(files)), f"{server.url}/data.csv?signature=secret"
    jobs = [job_with(with_credentials(url, "ann:s3cret")) for _ in range(10)]
    url, bringing = jobs[0].spec.inputs["data"]["url"], asyncio.gather(*map(remote.brought, jobs))
    await asyncio.sleep(0)
    assert {job.doing for job in jobs} == {f"checking its input {server.url}/data.csv"}
    found = await bringing
    assert {job.doing for job in jobs} == {""}
    assert len({inputs["data"]["root"] for inputs in found}) == 1
    assert await bring(files, url) == {"": b"first"}, "after a restart of the node"
    assert server.answered == {200: 1}
    monkeypatch.setattr(remote_inputs, "FRESH_SECONDS", 0.0)
    assert await bring(files, url) == {"": b"first"}
    assert server.answered == {200: 1, 304: 1}
    server.content = b"second"
    assert await bring(files, url) == {"": b"second"}


async def test_interrupted_download_is_resumed(files: FilesOnThreads, server: Server) -> None:
    server.content, server.breaks_after = b"0123456789" * 1000, 4_567
    assert await bring(files, f"{server.url}/x") == {"": server.content}
    assert server.answered == {200: 1, 206: 1}


async def test_not_found_error_omits_the_query_string(files: FilesOnThreads, server: Server) -> None:
    with pytest.raises(Unavailable) as caught:
        await bring(files, f"{server.url}/gone?signature=secret")
    assert str(caught.value) == f"{server.url}/gone: 404 Not Found"


def with_credentials(url: str, credentials: str) -> str:
    return url.replace("://", f"://{credentials}@", 1)


def basic(credentials: str) -> str:
    return f"Basic {base64.b64encode(credentials.encode()).decode()}"


@pytest.mark.parametrize(
    ("written", "sent"),
    [("ann:s3cret", "ann:s3cret"), ("ann:a%2Fb@c:é", "ann:a/b@c:é"), ("token", "token:")],
    ids=["plain", "special-characters", "token"],
)
def test_credentials_in_a_url_are_sent_as_basic_authentication(
    server: Server, tmp_path: Path, written: str, sent: str
) -> None:
    server.breaks_after = 2 if written == "token" else 0  # the request that resumes a download needs them too
    remote_fetch.fetch(with_credentials(f"{server.url}/x", written), tmp_path / "content", "")
    assert (tmp_path / "content").read_bytes() == b"first"
    assert set(server.requests) == {("/x", basic(sent))}


def test_credentials_follow_a_redirect_only_to_the_same_server(server: Server, tmp_path: Path) -> None:
    with Server() as other:
        other.timeout = HUNG
        thread = Thread(target=other.handle_request)
        thread.start()
        url = with_credentials(f"{server.url}/redirect?/redirect?{other.url}/x", "ann:s3cret")
        remote_fetch.fetch(url, tmp_path / "content", "")
        thread.join()
    assert [header for _, header in server.requests] == [basic("ann:s3cret")] * 2
    assert other.requests == [("/x", None)]


def test_server_that_rejects_the_user_agent_of_urllib_is_read(server: Server, tmp_path: Path) -> None:
    remote_fetch.fetch(f"{server.url}/redirect?/no-bots", tmp_path / "content", "")
    assert (tmp_path / "content").read_bytes() == b"first"


def test_non_ascii_characters_and_spaces_are_encoded_once(server: Server, tmp_path: Path) -> None:
    remote_fetch.fetch(f"{server.url}/café 1/a%20b?q=é&sig=a%2Bb+c=#part", tmp_path / "content", "")
    assert server.requests == [("/caf%C3%A9%201/a%20b?q=%C3%A9&sig=a%2Bb+c=", None)]


def test_non_ascii_host_name_is_encoded_as_idna() -> None:
    assert remote_fetch._encoded("https://ann:x@bücher.example:8443/") == "https://xn--bcher-kva.example:8443/"


async def test_http_error_does_not_show_the_password(files: FilesOnThreads, server: Server) -> None:
    with pytest.raises(Unavailable) as caught:
        await bring(files, with_credentials(f"{server.url}/gone", "ann:s3cret"))
    assert str(caught.value) == f"{server.url}/gone: 404 Not Found"


def test_error_of_a_driver_does_not_show_the_password(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(url: str, *_: object) -> None:
        raise OSError(f"cannot open {url}")

    monkeypatch.setattr(remote_fetch, "_fetch_by_driver", fail)
    monkeypatch.setattr(sys, "argv", ["fetch", str(tmp_path)])
    (tmp_path / remote_fetch.ORDER).write_text('["ftp://ann:s3cret@host.example/x", "", false]')
    remote_fetch.main()
    assert "cannot open ftp://ann:***@host.example/x" in (tmp_path / remote_fetch.ANSWER).read_text()


async def test_cached_copy_is_not_used_if_the_server_is_unavailable(
    files: FilesOnThreads, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"{server.url}/x"
    await bring(files, url)
    monkeypatch.setattr(remote_inputs, "FRESH_SECONDS", 0.0)
    monkeypatch.setattr(server, "RequestHandlerClass", _Away)
    with pytest.raises(Unavailable, match=r"403 Forbidden\. Its cached copy is not used"):
        await bring(files, url)


class _Dated(_Handler):
    """Sends only the time of the content, if that has one, and compares it as file servers do."""

    def do_HEAD(self) -> None:
        self.send_response(200)
        if self.server.modified:
            self.send_header("Last-Modified", formatdate(self.server.modified, usegmt=True))
        self.end_headers()

    def do_GET(self) -> None:
        since = self.headers.get("If-Modified-Since")
        if since and self.server.modified and self.server.modified <= parsedate_to_datetime(since).timestamp():
            self.send_error(304)
            return
        self.server.answered[200] += 1
        self.do_HEAD()
        self.wfile.write(self.server.content)

    def date_time_string(self, timestamp: float | None = None) -> str:
        return formatdate(NOW, usegmt=True)


@pytest.mark.parametrize(
    ("times", "contents"),
    [
        pytest.param((0, 0), (b"1", b"2"), id="no validator"),
        pytest.param((9, 9), (b"1", b"1"), id="unchanged"),
        pytest.param((9, 5), (b"1", b"2"), id="replaced by an older file"),
        pytest.param((NOW, NOW), (b"1", b"2"), id="changed within one second"),
        pytest.param((9, 0, 9), (b"1", b"2", b"1"), id="validator dropped for a while"),
    ],
)
async def test_each_check_finds_the_present_content(files, server, monkeypatch, times, contents) -> None:
    monkeypatch.setattr(remote_inputs, "FRESH_SECONDS", 0.0)
    monkeypatch.setattr(server, "RequestHandlerClass", _Dated)
    for server.modified, server.content in zip(times, contents, strict=True):
        assert await bring(files, f"{server.url}/x") == {"": server.content}
    assert server.answered[200] == len([*groupby(contents)])


def test_files_without_a_version_are_fetched_at_every_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    local = pytest.importorskip("fsspec.implementations.local")
    monkeypatch.setattr(local.LocalFileSystem, "find", lambda _, path, detail: {path: {"size": 1}})
    mark = ""
    for text in "12":
        (tmp_path / "blob").write_text(text)
        mark = remote_fetch.fetch(f"file://{tmp_path}/blob", tmp_path / "content", mark)
        assert (tmp_path / "content").read_text() == text


class _Away(_Handler):
    def do_GET(self) -> None:
        self.send_error(403)


async def test_folder_is_fetched_through_fsspec(
    files: FilesOnThreads, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("fsspec")
    monkeypatch.setattr(remote_inputs, "FRESH_SECONDS", 0.0)
    (folder := tmp_path / "bucket/a b").mkdir(parents=True)
    (folder / "x.txt").write_text("1")
    (tmp_path / "bucket/y").write_text("2")
    url = f"file://{tmp_path}/bucket"
    assert await bring(files, url) == {"a b/x.txt": b"1", "y": b"2"}
    assert await bring(files, f"{url}/y") == {"": b"2"}
    (folder / "x.txt").write_text("new")
    assert await bring(files, url) == {"a b/x.txt": b"new", "y": b"2"}


def test_driver_may_find_a_single_file_without_its_details(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """adlfs does. test_azure_inputs.py runs the real driver."""
    local = pytest.importorskip("fsspec.implementations.local")
    monkeypatch.setattr(local.LocalFileSystem, "find", lambda _, path, detail: [path])
    (tmp_path / "blob").write_text("1")
    mark = remote_fetch.fetch(f"file://{tmp_path}/blob", tmp_path / "content", "")
    assert (tmp_path / "content").read_text() == "1"
    assert remote_fetch.fetch(f"file://{tmp_path}/blob", tmp_path / "content", mark) is None


def test_key_that_leads_out_of_the_folder_is_rejected_by_name(tmp_path: Path) -> None:
    memory = pytest.importorskip("fsspec.implementations.memory")
    memory.MemoryFileSystem.store["/data/../../out"] = memory.MemoryFile(None, "/data/../../out", b"x")
    memory.MemoryFileSystem.store["/data/in"] = memory.MemoryFile(None, "/data/in", b"x")
    try:
        with pytest.raises(remote_fetch.CannotFetch, match=r"'\.\./\.\./out' is not a path inside a folder"):
            remote_fetch.fetch("memory://data", tmp_path / "content", "")
    finally:
        memory.MemoryFileSystem.store.clear()


def test_a_missing_driver_is_named_with_how_to_install_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "fsspec.core", None)
    with pytest.raises(remote_fetch.CannotFetch) as caught:
        remote_fetch.fetch("s3://bucket/data", tmp_path / "content", "")
    assert str(caught.value) == missing_driver_message("s3")
