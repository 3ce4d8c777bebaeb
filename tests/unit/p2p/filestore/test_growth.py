"""The work of storing, resuming and fetching a tree grows linearly with its files. Operations are counted, not timed;
`bench.survey` measures CPU time."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from p2p.filestore.storing.store import Store
from p2p.filestore.storing.unpack import unpack
from p2p.transfer import packs
from p2p.transfer.download import Download, _Batch
from p2p.transfer.sending.scan import Scanned, scan
from tests.unit.p2p.transfer.trees import bring, written

FEW, FACTOR = 50, 6
Step = Callable[[Path, Scanned], Callable[[], object]]


def lines_run(work: Callable[[], object]) -> int:
    """The number of lines of the file plane that `work` executes."""
    lines = 0

    def count(frame: Any, event: str, _: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return count if frame.f_globals.get("__name__", "").startswith(("p2p.transfer.", "p2p.filestore.")) else None

    before = sys.gettrace()
    sys.settrace(count)
    try:
        work()
    finally:
        sys.settrace(before)
    return lines


def small_files(folder: Path, count: int) -> Scanned:
    return written(folder, {f"{n % 5}/{n}": b"%d" % n for n in range(count)})


def storing(folder: Path, source: Scanned) -> Callable[[], object]:
    return lambda: Store(folder / "store").add(scan(folder / "source").tree, source.files, link=True)


def resuming(folder: Path, source: Scanned) -> Callable[[], object]:
    bring(Store(folder / "store").receive(source.tree), source)
    return lambda: Store(folder / "store").receive(source.tree).finish()


def receiving(folder: Path, source: Scanned) -> Callable[[], object]:
    def work() -> None:
        store = Store(folder / "store")
        bring(arrival := store.receive(source.tree), source)
        arrival.finish()
        unpack(store.tree(source.tree.root), folder / "copy", store.copy_object)

    return work


@pytest.mark.parametrize(
    ("step", "packed"), [(storing, False), (resuming, False), (receiving, False), (resuming, True), (receiving, True)]
)
def test_work_per_file_does_not_grow_with_the_number_of_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: Step, packed: bool
) -> None:
    if packed:
        monkeypatch.setattr(packs, "LEAST_OBJECTS", 1)
        monkeypatch.setattr(packs, "MOST_OBJECTS", 10)

    def per_file(count: int) -> float:
        folder = tmp_path / str(count)
        return lines_run(step(folder, small_files(folder / "source", count))) / count

    assert per_file(FEW * FACTOR) < 1.1 * per_file(FEW)


def test_slower_of_two_sources_does_not_rescan_its_batch_for_each_part(tmp_path: Path) -> None:
    lookups = 0

    class Number(int):
        def __hash__(self) -> int:
            nonlocal lookups
            lookups += 1
            return int(self)

    count, ahead = 400, 200
    download = Download(Store(tmp_path / "store").receive(small_files(tmp_path / "source", 1).tree))
    download._missing = set(range(ahead, count))  # the faster source has delivered the others
    batch = _Batch(deque(map(Number, range(count))), late_at=0.0)
    for _ in range(ahead):
        download._came(batch, 1, 1)
    assert lookups <= 3 * ahead
