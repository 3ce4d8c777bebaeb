"""Downloading a snapshot from the leader in chunks, with retries, directly or through a tunnel."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from p2p.cluster import snapshot_download as module
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable
from p2p.cluster.snapshot_download import SnapshotDownloader
from p2p.raft.journal import snapshot
from p2p.system.ids import NodeId
from tests.unit.p2p.raft.test_snapshot import offered

LEADER = NodeId("leader")


class Leader:
    """The leader's side of HTTP and of the tunnel. The next requests raise the errors in `failures`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.failures: list[Exception] = []
        self.offsets: list[int] = []
        self.status = 200

    async def fetch(self, address: str, path: str, *, seconds: float) -> bytes:
        assert address == "leader:1"
        return self._chunk(path)

    async def open(self, node: NodeId, method: str, path: str, *, timeout: float) -> Any:
        assert (node, method) == (LEADER, "GET")
        return Response(self.status, self._chunk(path))

    def _chunk(self, path: str) -> bytes:
        if self.failures:
            raise self.failures.pop(0)
        parts = urlsplit(path)
        (offset,), (length,) = parse_qs(parts.query)["offset"], parse_qs(parts.query)["length"]
        self.offsets.append(int(offset))
        return snapshot.read_chunk(self.folder / "snapshots", Path(parts.path).name, int(offset), int(length))


class Response(SimpleNamespace):
    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(status=status, body=body)

    async def read(self) -> bytes:
        return self.body

    async def __aenter__(self) -> Response:
        return self

    async def __aexit__(self, *_: object) -> None: ...


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CHUNK_BYTES", 50_000)


def downloader(leader: Leader, folder: Path, *, address: str | None = "leader:1") -> SnapshotDownloader:
    peers: Any = leader
    return SnapshotDownloader(folder, peers=peers, tunnel=peers, address_of=lambda node: address)


@pytest.mark.parametrize("address", ["leader:1", None], ids=["dialled", "through a tunnel"])
async def test_a_snapshot_arrives_in_chunks(tmp_path: Path, address: str | None) -> None:
    meta = offered(tmp_path / "leader")
    leader = Leader(tmp_path / "leader")
    path = await downloader(leader, tmp_path / "mine", address=address).download(LEADER, meta)
    assert path.read_bytes() == (tmp_path / "leader/snapshots" / meta.name).read_bytes()
    assert leader.offsets == list(range(0, meta.size, 50_000))


async def test_download_retries_and_resumes_from_a_partial_file(tmp_path: Path) -> None:
    meta = offered(tmp_path / "leader")
    leader = Leader(tmp_path / "leader")
    gone = PeerUnreachable("leader:1", "it broke", sent=True)
    leader.failures = [gone]
    mine = downloader(leader, tmp_path / "mine")
    snapshot.Incoming(tmp_path / "mine", meta).write(
        snapshot.read_chunk(leader.folder / "snapshots", meta.name, 0, 30_000)
    )
    await mine.download(LEADER, meta)
    assert leader.offsets[0] == 30_000


async def test_download_fails_after_repeated_errors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CHUNK_TRIES", 2)
    meta = offered(tmp_path / "leader")
    leader = Leader(tmp_path / "leader")
    leader.failures = [PeerUnreachable("leader:1", "it broke", sent=True)] * 2
    with pytest.raises(PeerUnreachable):
        await downloader(leader, tmp_path / "mine").download(LEADER, meta)
    leader.status = 404
    with pytest.raises(PeerRefused, match="no such snapshot"):
        await downloader(leader, tmp_path / "mine", address=None).download(LEADER, meta)
