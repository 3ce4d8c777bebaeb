"""Holes are not sent, in either direction."""

from __future__ import annotations

import asyncio
import struct
from contextlib import closing
from pathlib import Path

import pytest

from coordination.http.link import Address, Link, Links, address
from p2p.filestore.storing.store import Store
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.download import Download, fetch_listing
from p2p.transfer.sending.scan import Scanned, scan
from p2p.transfer.sending.upload import upload
from p2p.transfer.sparse_body import head_of
from tests.support.sparse_files import sparse_folder
from tests.unit.p2p.api.boxes import Box, boxes
from tests.unit.p2p.api.routes.test_trees import OCTETS

LITTLE_BYTES = 200_000


@pytest.fixture
def source(tmp_path: Path) -> Scanned:
    return scan(sparse_folder(tmp_path / "source", map_bytes=2_000_000_000, chunks=3))


def way_to(box: Box) -> Address:
    direct = address("node", box.address, token=None, tls=None)
    return Address(direct.node, direct.connect)


async def test_upload_leaves_out_holes(tmp_path: Path, source: Scanned) -> None:
    async with boxes(tmp_path, "a") as only:
        with closing(Link(way_to(only.a))) as link:
            assert await asyncio.to_thread(upload, link, source) < LITTLE_BYTES
        assert only.a.files.store.verify(source.tree.root) and only.a.files.store.used_bytes < LITTLE_BYTES


@pytest.mark.parametrize("way", ["direct", "relayed", "striped"])
async def test_download_leaves_out_holes(tmp_path: Path, source: Scanned, way: str) -> None:
    store, received = Store(tmp_path / "store"), []
    async with boxes(tmp_path, "a b") as nodes:
        nodes.a.cluster.ways["b"] = (nodes.b.address, ())
        nodes.b.files.store.add(source.tree, source.files, link=False)
        sources = [way_to(nodes.a if way == "relayed" else nodes.b)]
        listing = await asyncio.to_thread(fetch_listing, source.tree.root, sources, Links(), with_content=False)
        assert listing.data_bytes < LITTLE_BYTES
        arrival = store.receive(listing.tree)
        await asyncio.to_thread(
            Download(arrival, done=received.append, needs_stripes=lambda node: way == "striped").run, sources
        )
    arrival.finish()
    assert store.verify(source.tree.root) and sum(received) < LITTLE_BYTES


@pytest.mark.parametrize(
    ("body", "says"),
    [
        (b"", "ends before"),
        (struct.pack("<I", 1 << 31), "too many extents"),
        (head_of([(CHUNK_BYTES - 1, CHUNK_BYTES + 1)]) + b"ab", "beyond"),
        (head_of([(5, 6), (0, 1)]) + b"ab", "not in order"),
        (head_of([(0, 5)]) + b"ab", "ends before"),
        (head_of([]), "arrived damaged"),
    ],
)
async def test_invalid_sparse_body_is_rejected(tmp_path: Path, source: Scanned, body: bytes, says: str) -> None:
    async with boxes(tmp_path, "a") as only:
        await only.a.ask("POST", "/trees", raw=source.tree.raw, headers=OCTETS)
        path = f"/trees/{source.tree.root}/parts?parts=0&sparse=1"
        response = await only.a.ask("POST", path, raw=body, headers=OCTETS)
        assert (response.status, says in response.detail) == (400, True), response
