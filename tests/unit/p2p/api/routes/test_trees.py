"""``/trees``: uploads are verified and resumable, and downloads are complete or fail visibly."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import socket
import ssl
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from coordination.http.link import BYTES
from coordination.leader.files.holders import FilesReport
from p2p.api import app
from p2p.api.routes.files import tree_requests
from p2p.api.server import file_body
from p2p.api.server.file_body import ObjectRange
from p2p.api.server.listener import listen
from p2p.transfer import packs
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.parts import Parts
from p2p.transfer.sending.scan import Scanned, scan
from tests.support.certificates import Authority
from tests.support.patience import HUNG
from tests.unit.p2p.api.boxes import TOKEN, Answer, Box, boxes

OCTETS = {"Content-Type": BYTES}


def folder_of(where: Path, **files: bytes) -> Scanned:
    where.mkdir()
    for name, data in files.items():
        (where / name).write_bytes(data)
    return scan(where)


def content(folder: Scanned, numbers: list[int]) -> bytes:
    parts = Parts(folder.tree)
    found = []
    for number in numbers:
        part = parts[number]
        found.append(folder.files[part.object].read_bytes()[part.offset : part.offset + part.length])
    return b"".join(found)


async def expects(box: Box, folder: Scanned) -> Answer:
    return await box.ask("POST", "/trees", raw=folder.tree.raw, headers=OCTETS)


@pytest.fixture
def large(tmp_path: Path) -> Scanned:
    """A tree of three parts: a small file, and a file of two chunks."""
    return folder_of(tmp_path / "large", a=b"small", b=os.urandom(CHUNK_BYTES + 10))


async def test_interrupted_upload_resumes(tmp_path: Path, large: Scanned) -> None:
    root, body = large.tree.root, content(large, [0, 1, 2])
    async with boxes(tmp_path, "a") as only:
        assert (await expects(only.a, large)).body["missing"] == "0-2"
        _, writer = await asyncio.open_connection(*only.a.address.split(":"))
        head = f"POST /trees/{root}/parts?parts=0-2 HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: {BYTES}\r\n"
        writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body[: CHUNK_BYTES + 7])
        async with asyncio.timeout(HUNG):
            while (await expects(only.a, large)).body["missing"] != "2":
                await asyncio.sleep(0.01)
            writer.close()
            while only.a.answered < len(only.a.asked):
                await asyncio.sleep(0.01)
        assert (await expects(only.a, large)).body["missing"] == "2"
        rest = await only.a.ask("POST", f"/trees/{root}/parts?parts=2", raw=content(large, [2]), headers=OCTETS)
        assert rest.body == {"root": root, "missing": ""}
        assert only.a.files.store.verify(root)


async def test_small_files_are_served_from_their_packs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packs, "LEAST_OBJECTS", 2)
    monkeypatch.setattr(packs, "MOST_OBJECTS", 2)
    folder = folder_of(tmp_path / "folder", a=b"one", b=b"two", c=b"c" * (packs.SMALL_BYTES + 1), d=b"four", e=b"five")
    path = f"/trees/{folder.tree.root}/parts"
    async with boxes(tmp_path, "a") as only:
        await expects(only.a, folder)
        await only.a.ask("POST", f"{path}?parts=0-4", raw=content(folder, [0, 1, 2, 3, 4]), headers=OCTETS)
        async with aiohttp.ClientSession() as session, session.get(f"http://{only.a.address}{path}?parts=1-4") as sent:
            assert await sent.read() == content(folder, [1, 2, 3, 4])
        assert len(list((only.a.files.store.folder / "packs").iterdir())) == 2


@pytest.mark.parametrize(
    ("parts", "body", "status", "says"),
    [
        ("0", b"smal", 400, "these parts have 5 bytes, and it has 4"),
        ("0", b"smalL", 400, "arrived damaged"),
        ("0-9", b"small", 400, "beyond the 3 parts"),
        ("x", b"small", 400, "such as 0-5,9"),
    ],
)
async def test_invalid_parts_are_rejected(
    tmp_path: Path, large: Scanned, parts: str, body: bytes, status: int, says: str
) -> None:
    async with boxes(tmp_path, "a") as only:
        await expects(only.a, large)
        told = await only.a.ask("POST", f"/trees/{large.tree.root}/parts?parts={parts}", raw=body, headers=OCTETS)
        assert (told.status, says in told.detail) == (status, True), told
        assert (await expects(only.a, large)).body["missing"] == "0-2"


@pytest.mark.system
async def test_oversized_request_is_rejected_before_its_body_is_sent(
    tmp_path: Path, large: Scanned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tree_requests, "MOST_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(tree_requests, "MAX_BYTES", 100_000)
    head = "Host: 127.0.0.1\r\nContent-Type: application/octet-stream\r\nContent-Length: 5000000\r\n\r\n"
    async with boxes(tmp_path, "a") as only:
        too_long = await only.a.raw(f"POST /trees HTTP/1.1\r\n{head}".encode())
        await expects(only.a, large)
        target = f"/trees/{large.tree.root}/parts?parts=0-2"
        too_many = await only.a.raw(f"POST {target} HTTP/1.1\r\n{head}".encode())
        for told in (too_long, too_many):
            assert told.startswith(b"HTTP/1.1 413 ")
            assert b"\r\nConnection: close\r\n" in told, "the rest of the body is not read"
        assert b"at most" in too_many
        assert (await only.a.ask("GET", target)).status == 404


async def test_full_disk_gives_507_and_the_upload_can_resume(
    tmp_path: Path, large: Scanned, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_room(*arguments: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async with boxes(tmp_path, "a") as only:
        await expects(only.a, large)
        target = f"/trees/{large.tree.root}/parts?parts="
        with monkeypatch.context() as full:
            full.setattr("p2p.transfer.holes.pwrite", no_room)
            told = await only.a.ask("POST", f"{target}0", raw=b"small", headers=OCTETS)
            assert (told.status, "no room" in told.detail) == (507, True)
        assert (await only.a.ask("POST", f"{target}0", raw=b"small", headers=OCTETS)).body["missing"] == "1-2"
        only.a.files.space.cleaner.make_room = no_room
        other = folder_of(tmp_path / "other", c=b"c")
        assert (await expects(only.a, other)).status == 507


async def test_tree_is_served_by_its_holder_or_relayed(tmp_path: Path, large: Scanned) -> None:
    root = large.tree.root
    async with boxes(tmp_path, "a b") as nodes:
        nodes.a.cluster.ways["b"] = (nodes.b.address, ())
        nodes.b.files.store.add(large.tree, large.files, link=False)
        for asked in (nodes.b, nodes.a):
            assert (await asked.ask("GET", f"/trees/{root}")).body == large.tree.raw
            told = await asked.ask("GET", f"/trees/{root}/parts?parts=0,2")
            assert told.body == content(large, [0, 2])
            assert (await asked.ask("GET", f"/trees/{root}/parts?parts=0-2")).body == content(large, [0, 1, 2])
            head = await asked.ask("HEAD", f"/trees/{root}/parts?parts=0-2")
            assert (head.headers["content-length"], head.body) == (str(large.tree.size), b"")
        nodes.b.files.store.drop(root)
        assert (await nodes.a.ask("GET", f"/trees/{root}")).status == 404


async def test_live_holder_that_does_not_respond_is_not_reported_as_absent(tmp_path: Path, large: Scanned) -> None:
    """A client retries after 503, and gives up after 404."""
    async with boxes(tmp_path, "a b") as nodes:
        nodes.b.files.store.add(large.tree, large.files, link=False)
        nodes.a.cluster.ways["b"] = (None, ())
        response = await nodes.a.ask("GET", f"/trees/{large.tree.root}/parts?parts=0")
        assert response.status == 503
        assert response.body["detail"].startswith("node b is unreachable")


async def test_tree_is_served_over_tls(tmp_path: Path, large: Scanned) -> None:
    """TLS connections cannot use sendfile."""
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("127.0.0.1")
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(certificate, key)
    async with boxes(tmp_path, "a") as only:
        only.a.files.store.add(large.tree, large.files, link=False)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            address = "{}:{}".format(*listener.getsockname())
            stop = await listen(app.build(only.a.context, []), listener, tls=serving)
            asking = ssl.create_default_context(cafile=str(authority.ca))
            url = f"https://{address}/trees/{large.tree.root}/parts?parts=0-2"
            async with aiohttp.ClientSession() as session, session.get(url, ssl=asking) as answer:
                assert await answer.read() == content(large, [0, 1, 2])
            await stop()


async def test_file_that_vanishes_during_a_response_aborts_it(tmp_path: Path, large: Scanned) -> None:
    """An error message in the body would be taken for file content."""
    async with boxes(tmp_path, "a") as only:
        store = only.a.files.store
        store.add(large.tree, large.files, link=False)
        store.require = lambda root, sizes: store.object_path(Parts(large.tree)[2].object).unlink()
        with pytest.raises(aiohttp.ClientPayloadError):
            await only.a.ask("GET", f"/trees/{large.tree.root}/parts?parts=0-2")


async def test_client_that_stops_reading_is_disconnected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(file_body, "SILENT_SECONDS", 0.2)
    wide = folder_of(tmp_path / "wide", a=bytes(64 << 20))
    async with boxes(tmp_path, "a") as only:
        only.a.files.store.add(wide.tree, wide.files, link=False)
        reader, writer = await asyncio.open_connection(*only.a.address.split(":"), limit=1000)
        target = f"/trees/{wide.tree.root}/parts?parts=0-15"
        writer.write(f"GET {target} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
        async with asyncio.timeout(HUNG):
            while not only.a.answered:
                await asyncio.sleep(0.01)
            with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
                await reader.readexactly(64 << 20)
        writer.close()
    assert "unexpected" not in caplog.text


def test_small_pieces_are_read_in_batches() -> None:
    pieces = [ObjectRange("o", n, 100) for n in range(450)]
    assert [len(batch) for batch in file_body._batches(pieces)] == [200, 200, 50]


async def test_files_need_the_token_on_loopback(tmp_path: Path, large: Scanned) -> None:
    root = large.tree.root
    async with boxes(tmp_path, "a", token=TOKEN) as only:
        only.a.files.store.add(large.tree, large.files, link=False)
        paths = (f"/trees/{root}", f"/trees/{root}/files/a", "/jobs/j/files", "/jobs/j/files/logs", "/jobs/j%2Fk/files")
        for path in (*paths, "/%74rees/x"):
            assert (await only.a.ask("GET", path)).status == 401, path
        assert (await only.a.ask("GET", f"/trees/{root}", headers={"Authorization": f"Bearer {TOKEN}"})).status == 200


async def test_only_an_uploaded_tree_can_be_named(tmp_path: Path, large: Scanned) -> None:
    body = {"name": "data/x", "root": large.tree.root, "size": 1, "files": 1}
    async with boxes(tmp_path, "a") as only:
        await only.elect(only.a)
        known = only.a.dispatcher.files
        early = await only.a.ask("POST", "/files", body, headers={"X-P2P-Deadline-Ms": "50"})
        assert (early.status, "has not reported its files yet" in json.dumps(early.body)) == (503, True)
        known.report(FilesReport("a", "life", 1, (), whole=True))
        assert (await only.a.ask("POST", "/files", body)).status == 409
        known.report(FilesReport("a", "life", 2, (large.tree.root,)))
        assert (await only.a.ask("POST", "/files", body)).body == {"name": "data/x", "version": 1, "created": True}


async def test_tree_whose_report_is_on_its_way_is_not_called_missing(tmp_path: Path, large: Scanned) -> None:
    body = {"name": "data/x", "root": large.tree.root, "size": 1, "files": 1}
    async with boxes(tmp_path, "a") as only:
        await only.elect(only.a)
        only.a.dispatcher.files.report(FilesReport("a", "life", 1, (), whole=True))
        only.a.files.store.add(large.tree, large.files, link=False)
        early = await only.a.ask("POST", "/files", body, headers={"X-P2P-Deadline-Ms": "50"})
        assert (early.status, "not reported" in json.dumps(early.body)) == (503, True)
