"""Which files of a snapshot are an attempt's new work."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from p2p.transfer.tree import Entry
from p2p.worker.folder_scan import Stamp
from p2p.worker.job_spec import ClaimedSpec
from p2p.worker.local_job import LocalJob
from p2p.worker.resume_check.new_work import NewWork
from p2p.worker.snapshots.capture import Files
from p2p.worker.snapshots.restore import Contents
from p2p.worker.snapshots.watcher import Work

STARTED = 1_000


@pytest.fixture
def work() -> NewWork:
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({"output_paths": ["."]}), directory="/nowhere")
    job.started_ms = STARTED * 1000
    return NewWork(job)


def files(*written: tuple[str, int, bytes]) -> Files:
    """Each has a path, the seconds from the attempt's start to the write, and its content."""
    found = Files({}, Path())
    for name, after, content in written:
        path, at_ns = name.encode(), (STARTED + after) * 10**9
        found.listing[path] = Stamp._make([0] * len(Stamp._fields))._replace(mtime_ns=at_ns, ctime_ns=at_ns)
        found.entries[path] = Entry(path, stat.S_IFREG, 1, content)
    return found


@pytest.mark.parametrize(
    "name", ["train.log", "tb/events.out.tfevents.1", "config.json", "model.yaml", "metrics.json", "notes.txt"]
)
def test_logs_and_configuration_are_no_work(work: NewWork, name: str) -> None:
    assert work.in_snapshot(files((f"declared/{name}", 5, b"x")), ()) == Work()


@pytest.mark.parametrize("path", ["declared/last.pt", "declared/checkpoint-5/model.safetensors", "checkpoints/x"])
def test_work_has_the_time_of_its_checkpoint(work: NewWork, path: str) -> None:
    assert work.in_snapshot(files((path, 5, b"x"), ("declared/train.log", 9, b"y")), ()) == Work(5_000)


def test_model_is_a_checkpoint_once_it_is_saved_again(work: NewWork) -> None:
    assert work.in_snapshot(files(("declared/model.pt", 5, b"x")), ()) == Work(5_000, is_only_model=True)
    assert work.in_snapshot(files(("declared/model.pt", 7, b"y")), ()) == Work(7_000)


def test_restored_checkpoint_is_no_new_work_even_if_it_is_written_again(work: NewWork) -> None:
    uploaded, again = ("declared/base.pt", -1, b"u"), ("declared/last.pt", 5, b"x")
    work.start_from(Contents(files(again).entries))
    assert work.in_snapshot(files(uploaded, again), ()) == Work()
