"""An attempt that saves for weeks, as a service does, keeps a bounded record of its saves."""

import stat
import tracemalloc
from unittest.mock import Mock

from p2p.snapshots.new_work import ResultFiles
from p2p.snapshots.restored import Contents
from p2p.transfer.tree import Entry
from p2p.worker.attempt.protection import Protection

SAVES = 20_000


def bytes_kept_by(save):
    tracemalloc.start()
    try:
        for number in range(SAVES):
            save(number)
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def file(path):
    return Entry(path, stat.S_IFREG | 0o644, 0, b"")


def test_all_saves_are_counted_but_only_the_latest_are_kept():
    protection = Protection()
    assert bytes_kept_by(lambda number: protection.note_save(float(number), 100)) < SAVES * 20
    protection.note_recorded(SAVES - 4)
    assert protection.report("j", 1, 0.0)[2:5] == (SAVES, 3, 100)


def test_deleted_files_are_forgotten_unless_they_were_restored():
    results = ResultFiles(Mock(places=Mock(job=None)), Contents(entries={b"old": file(b"old")}))
    results.note_written([file(b"old")])
    assert bytes_kept_by(lambda number: results.note_written([file(b"batches/%d" % number)])) < SAVES * 20
    assert results.is_replaced(b"old")
