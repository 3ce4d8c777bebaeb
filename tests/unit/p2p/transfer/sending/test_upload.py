"""Uploading a folder to a node that disconnects or rejects it."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from coordination.http.link import LinkRefused, Links
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.sending import upload as sending
from p2p.transfer.sending.scan import Scanned, scan
from p2p.transfer.sending.upload import upload
from tests.support.patience import HUNG
from tests.unit.p2p.transfer.sources import Source, folder_of, sources


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Source]:
    with sources(tmp_path / "node", "n", chunks=1) as made:
        yield made[0]


@pytest.fixture
def folder(tmp_path: Path) -> Scanned:
    """Several chunks that the node lacks."""
    return scan(folder_of(tmp_path / "mine", 5))


def test_interrupted_upload_does_not_resend_received_parts(
    node: Source, folder: Scanned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "PAUSE_SECONDS", 0.0)

    def once(source: Source, number: int, data: bytes) -> bytes:
        if number == 3 and 3 not in broken:
            broken.append(number)
            raise ConnectionError
        return data

    broken: list[int] = []
    node.send = once
    with Links().to(node.address) as link:
        upload(link, folder)
    assert node.arrival is not None
    assert not node.arrival.missing()
    assert len(node.sent) == len(set(node.sent))


def test_rejection_during_the_upload_includes_the_nodes_message(node: Source, folder: Scanned) -> None:
    node.refuses = "there is no room"
    with Links().to(node.address) as link, pytest.raises(LinkRefused, match="there is no room"):
        upload(link, folder)


@pytest.fixture
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sending, "BATCH_BYTES", 1)
    monkeypatch.setattr(sending, "QUICK_SECONDS", HUNG)


@pytest.mark.usefixtures("small_batches")
def test_large_upload_uses_several_connections(node: Source, folder: Scanned) -> None:
    together = threading.Barrier(sending.STREAMS, timeout=HUNG)

    def meet(source: Source, number: int, data: bytes) -> bytes:
        if 1 <= number <= sending.STREAMS:
            together.wait()
        return data

    node.send = meet
    with Links().to(node.address) as link:
        assert upload(link, folder) == 5 * CHUNK_BYTES
    assert not together.broken
    assert len(node.sent) == len(set(node.sent))


@pytest.mark.usefixtures("small_batches")
def test_upload_completes_if_further_connections_reach_another_node(
    node: Source, folder: Scanned, tmp_path: Path
) -> None:
    with sources(tmp_path / "other", "o", chunks=1) as (other,):
        other.refuses, first = "this node does not expect these files", [node.address]
        balanced = replace(node.address, connect=lambda: (first.pop() if first else other.address).connect())
        with Links().to(balanced) as link:
            assert upload(link, folder) == 5 * CHUNK_BYTES
