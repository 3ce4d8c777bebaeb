"""A tree is downloaded from several nodes concurrently, even if some of them fail."""

from __future__ import annotations

import errno
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from coordination.http import link
from coordination.http.link import Links
from p2p.filestore.storing.store import IncomingTree, Store
from p2p.transfer import download, listing
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.download import Download, Stopped, Unavailable, fetch_tree
from p2p.transfer.tree import Tree
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.unit.p2p.transfer.sources import Source, folder_of, sources, sources_of, stored


@pytest.fixture(autouse=True)
def never_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the silence timeout, so that no test passes because of it."""
    monkeypatch.setattr(link, "SILENCE_SECONDS", 20 * HUNG)
    monkeypatch.setattr(download, "PAUSE_SECONDS", 0.001)


@pytest.fixture(scope="module")
def shared_store(tmp_path_factory: pytest.TempPathFactory) -> tuple[Store, Tree]:
    """Downloads only read it."""
    return stored(folder_of(tmp_path_factory.mktemp("source") / "folder"))


@pytest.fixture
def two(shared_store: tuple[Store, Tree]) -> Iterator[list[Source]]:
    with sources_of(*shared_store, ["a", "b"]) as made:
        yield made


def begin(folder: Path, source: Source) -> IncomingTree:
    return Store(folder / "ours").receive(fetch_tree(source.tree.root, [source.address]))


def complete(arrival: IncomingTree) -> bool:
    arrival.finish()
    return arrival._store.verify(arrival.tree.root)


def test_parts_from_a_dead_node_are_fetched_from_another(two: list[Source], tmp_path: Path) -> None:
    a, b = two

    def die(source: Source, number: int, data: bytes) -> bytes:
        if len(source.sent) >= 1:
            raise ConnectionError
        return data

    a.send = die
    arrival = begin(tmp_path, a)
    come: list[int] = []
    Download(arrival, done=come.append).run([a.address, b.address])
    assert complete(arrival)
    assert sum(come) == arrival.tree.size, "nothing is counted twice"


def test_parts_from_a_hung_node_are_fetched_from_another(
    two: list[Source], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(download, "LATE_SECONDS", 0.1)
    a, b = two
    a.send = Source.hang
    arrival = begin(tmp_path, a)
    Download(arrival).run([a.address, b.address])
    assert complete(arrival)


def test_corrupt_parts_are_reported_to_their_node_and_fetched_from_another(two: list[Source], tmp_path: Path) -> None:
    a, b = two
    a.send = lambda source, number, data: bytes([data[0] ^ 1]) + data[1:]
    arrival = begin(tmp_path, a)
    held = threading.Event()

    def wait(source: Source, number: int, data: bytes) -> bytes:
        assert held.wait(HUNG)  # let the other node be tried first
        return data

    b.send = wait
    thread = threading.Thread(target=Download(arrival).run, args=([a.address, b.address],))
    thread.start()
    wait_until(lambda: f"/trees/{a.tree.root}/verify" in a.asked)
    held.set()
    thread.join()
    assert complete(arrival)


def test_download_fails_if_the_only_copy_is_corrupt(two: list[Source], tmp_path: Path) -> None:
    a, _ = two
    a.send = lambda source, number, data: bytes(len(data)) if number == 3 else data
    arrival = begin(tmp_path, a)
    with pytest.raises(Unavailable, match=r"a: part 3 .* arrived damaged"):
        Download(arrival).run([a.address])
    a.send = lambda source, number, data: data
    a.sent.clear()
    Download(arrival).run([a.address])
    assert complete(arrival)
    assert 0 not in a.sent, "received parts are not fetched again"


def test_small_files_arrive_although_each_copy_has_another_one_corrupt(tmp_path: Path) -> None:
    """Small parts are verified in groups, and neither node can deliver the whole group."""
    with sources(tmp_path, "a", "b", chunks=0, small=20) as (a, b):
        a.send = lambda source, number, data: bytes(len(data)) if number == 12 else data
        b.send = lambda source, number, data: bytes(len(data)) if number == 5 else data
        arrival, come = begin(tmp_path, a), []
        with pytest.raises(Unavailable, match="part 5"):
            Download(arrival, done=come.append).run([b.address])
        Download(arrival, done=come.append).run([a.address, b.address])
    assert complete(arrival)
    assert sum(come) == arrival.tree.size


def test_full_local_disk_is_not_blamed_on_the_nodes(
    two: list[Source], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    arrival = begin(tmp_path, two[0])
    monkeypatch.setattr(arrival, "write_all", full)
    with pytest.raises(OSError, match="No space left"):
        Download(arrival).run([source.address for source in two])


def test_cancelled_download_stops_even_if_its_nodes_hang(two: list[Source], tmp_path: Path) -> None:
    for source in two:
        source.send = Source.hang
    arrival, links, ended = begin(tmp_path, two[0]), Links(), threading.Event()

    def fetch() -> None:
        with pytest.raises(Stopped):
            Download(arrival, links=links).run([source.address for source in two])
        ended.set()

    thread = threading.Thread(target=fetch)
    thread.start()
    wait_until(lambda: all(any("parts" in path for path in source.asked) for source in two))
    links.end()
    thread.join(HUNG)
    assert ended.is_set()


def test_single_source_gets_concurrent_requests_for_different_parts(tmp_path: Path, monkeypatch) -> None:
    """One connection cannot fill a long link."""
    monkeypatch.setattr(download, "FIRST_BATCH_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(download, "MOST_BATCH_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(download, "LATE_SECONDS", 10 * HUNG)
    together = threading.Barrier(download.STREAMS, timeout=HUNG)

    def send(source: Source, number: int, data: bytes) -> bytes:
        if number in (1, 2, 3, 4):
            together.wait()
        return data

    with sources(tmp_path, "a", chunks=5) as (source,):
        source.send, arrival = send, begin(tmp_path, source)
        Download(arrival).run([source.address])
    assert not together.broken
    assert len(source.sent) == len(set(source.sent))


def test_failing_source_gets_no_more_tries_for_its_extra_links(two: list[Source], tmp_path: Path, monkeypatch) -> None:
    """Each try of a silent node takes 20 s."""
    monkeypatch.setattr(download, "MOST_BATCH_BYTES", CHUNK_BYTES)
    source = two[0]
    source.send, arrival = Source.hang, begin(tmp_path, source)
    source.released.set()
    with pytest.raises(Unavailable):
        Download(arrival).run([source.address])
    assert sum("parts" in path for path in source.asked) == download.TRIES


def test_error_in_one_thread_ends_the_download(two: list[Source], tmp_path: Path, monkeypatch) -> None:
    """The extra links wait for the first one, which never completes its batch."""
    monkeypatch.setattr(download, "MOST_BATCH_BYTES", CHUNK_BYTES)
    arrival, links = begin(tmp_path, two[0]), Links()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(Download(arrival, links=links, done=lambda size: 1 / 0).run, [two[0].address])
        try:
            assert isinstance(running.exception(HUNG), ZeroDivisionError)
        finally:
            links.end()


def test_reserve_node_gets_no_request_while_another_delivers(two: list[Source], tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(download, "LATE_SECONDS", 10 * HUNG)
    slow, fast = two
    Download(begin(tmp_path, fast)).run([slow.address, fast.address], reserve={slow.name})
    assert not slow.asked


@pytest.mark.parametrize("fault", ["hangs", "fails"])
def test_reserve_node_replaces_the_preferred_one(two: list[Source], tmp_path: Path, monkeypatch, fault) -> None:
    monkeypatch.setattr(download, "LATE_SECONDS", 0.1 if fault == "hangs" else 10 * HUNG)
    preferred, reserve = two
    preferred.send = Source.hang
    if fault == "fails":
        preferred.released.set()
    arrival = begin(tmp_path, preferred)
    Download(arrival).run([preferred.address, reserve.address], reserve={reserve.name})
    assert complete(arrival)


def test_list_comes_from_the_next_node_if_the_first_is_silent(two: list[Source], monkeypatch) -> None:
    def connect():
        monkeypatch.setattr(listing, "LATE_SECONDS", 10 * HUNG)  # for the next node
        return silent.connect()

    monkeypatch.setattr(listing, "LATE_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as server:
        silent = link.address("silent", f"127.0.0.1:{server.getsockname()[1]}", token=None, tls=None)
        root = two[0].tree.root
        assert fetch_tree(root, [link.Address("silent", connect), two[0].address]).root == root


def test_list_arrives_although_every_node_is_late(two: list[Source], monkeypatch) -> None:
    monkeypatch.setattr(listing, "LATE_SECONDS", 1e-6)
    root = two[0].tree.root
    assert fetch_tree(root, [source.address for source in two]).root == root
