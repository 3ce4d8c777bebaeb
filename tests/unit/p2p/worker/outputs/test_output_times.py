"""An attempt's result has the modification times of its outputs, wherever the job wrote them."""

from __future__ import annotations

import os

import pytest

from coordination.queue.tables.snapshots import COMPLETED
from p2p.snapshots.doubts.evidence import ProcessEnd
from p2p.worker.inputs.input_times import TimesReader
from p2p.worker.outputs.job_outputs import outputs_of
from p2p.worker.outputs.undeclared import UndeclaredFiles
from tests.unit.p2p.snapshots.attempt import Attempt


@pytest.mark.parametrize(
    ("written", "paths"),
    [
        (["work/out/a", "outputs/b"], ["out/a", "b"]),
        (["work/out/a", "outputs/out/a"], ["out/a", "P2P_OUTPUT_DIR/out/a"]),
        (["work/a", "checkpoints/b"], ["a", "b"]),
        (["work/a", "checkpoints/a"], ["a", "P2P_CHECKPOINT_DIR/a"]),
        ([f"outputs/{number}" for number in range(300)], [str(number) for number in range(300)]),
    ],
    ids=["declared", "same-path", "undeclared", "same-path-as-checkpoint", "many"],
)
def test_outputs_have_the_times_of_the_jobs_files(tmp_path, written, paths):
    attempt, undeclared = Attempt(tmp_path, working_dir="0" * 64), UndeclaredFiles()
    job = attempt.job
    undeclared.mark_start(job)
    folders = {"work": job.work, "outputs": job.outputs_folder, "checkpoints": job.checkpoints_folder}
    for seconds, name in enumerate(written, 1):
        top, _, below = name.partition("/")
        (file := folders[top] / below).parent.mkdir(exist_ok=True)
        file.write_text(name)
        os.utime(file, (seconds, seconds))
    final = attempt.watcher.finish(ProcessEnd(attempt.now), COMPLETED)
    stored = outputs_of(job, final, undeclared, attempt.store, completed=True)
    found = TimesReader(attempt.store).of_tree(attempt.store.tree(stored.outputs.root), stored.times)
    assert found == {path.encode(): seconds * 1_000_000_000 for seconds, path in enumerate(paths, 1)}
