"""A tree comes from several nodes at once, whatever some of them do."""

from __future__ import annotations

import errno
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.http import link
from coordination.http.link import Links
from p2p.files import download
from p2p.files.download import Download, Stopped, Unavailable, fetch_tree
from p2p.filestore.store import Incoming, Store
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.unit.p2p.files.sources import Source, sources


@pytest.fixture(autouse=True)
def never_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody is saved by the end of a silence."""
    monkeypatch.setattr(link, "SILENCE_SECONDS", 20 * HUNG)
    monkeypatch.setattr(download, "PAUSE_SECONDS", 0.001)


@pytest.fixture
def two(tmp_path: Path) -> Iterator[list[Source]]:
    with sources(tmp_path, "a", "b") as made:
        yield made


def begin(folder: Path, source: Source) -> Incoming:
    return Store(folder / "ours").receive(fetch_tree(source.tree.root, [source.way]))


def complete(arrival: Incoming) -> bool:
    arrival.finish()
    return arrival._store.verify(arrival.tree.root)


def test_what_a_node_that_dies_has_not_sent_comes_from_another(two: list[Source], tmp_path: Path) -> None:
    a, b = two

    def die(source: Source, number: int, data: bytes) -> bytes:
        if len(source.sent) >= 1:
            raise ConnectionError
        return data

    a.send = die
    arrival = begin(tmp_path, a)
    come: list[int] = []
    Download(arrival, done=come.append).run([a.way, b.way])
    assert complete(arrival)
    assert sum(come) == arrival.tree.size, "nothing is counted twice"


def test_what_a_node_that_hangs_was_asked_for_comes_from_another(
    two: list[Source], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(download, "LATE_SECONDS", 0.1)
    a, b = two
    a.send = Source.hang
    arrival = begin(tmp_path, a)
    Download(arrival).run([a.way, b.way])
    assert complete(arrival)


def test_damaged_parts_are_told_to_their_node_and_come_from_another(two: list[Source], tmp_path: Path) -> None:
    a, b = two
    a.send = lambda source, number, data: bytes([data[0] ^ 1]) + data[1:]
    arrival = begin(tmp_path, a)
    held = threading.Event()

    def wait(source: Source, number: int, data: bytes) -> bytes:
        assert held.wait(HUNG)  # until the other was asked, so that it has its chance
        return data

    b.send = wait
    thread = threading.Thread(target=Download(arrival).run, args=([a.way, b.way],))
    thread.start()
    wait_until(lambda: f"/trees/{a.tree.root}/verify" in a.asked)
    held.set()
    thread.join()
    assert complete(arrival)


def test_a_node_whose_copy_is_damaged_is_not_enough(two: list[Source], tmp_path: Path) -> None:
    a, _ = two
    a.send = lambda source, number, data: bytes(len(data)) if number == 3 else data
    arrival = begin(tmp_path, a)
    with pytest.raises(Unavailable, match=r"a: part 3 .* arrived damaged"):
        Download(arrival).run([a.way])
    a.send = lambda source, number, data: data
    a.sent.clear()
    Download(arrival).run([a.way])
    assert complete(arrival)
    assert 0 not in a.sent, "what had come is not fetched again"


def test_a_full_disk_here_is_no_fault_of_the_nodes(
    two: list[Source], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    arrival = begin(tmp_path, two[0])
    monkeypatch.setattr(arrival, "write", full)
    with pytest.raises(OSError, match="No space left"):
        Download(arrival).run([source.way for source in two])


def test_a_download_that_nobody_wants_ends_though_its_nodes_hang(two: list[Source], tmp_path: Path) -> None:
    for source in two:
        source.send = Source.hang
    arrival, links, ended = begin(tmp_path, two[0]), Links(), threading.Event()

    def fetch() -> None:
        with pytest.raises(Stopped):
            Download(arrival, links=links).run([source.way for source in two])
        ended.set()

    thread = threading.Thread(target=fetch)
    thread.start()
    wait_until(lambda: all(any("parts" in path for path in source.asked) for source in two))
    links.end()
    thread.join(HUNG)
    assert ended.is_set()
