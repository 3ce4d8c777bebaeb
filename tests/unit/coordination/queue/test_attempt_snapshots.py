"""The last snapshots of earlier attempts: which are kept, for how long, and which give way when space is needed."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw
import pytest

from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.queue.tables import snapshots
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.reads.reader import QueueReader
from p2p.transfer.fetching.results import AttemptChoice, NothingToFetch, left_by, why_nothing
from tests.unit.coordination.drive import connection, new_job
from tests.unit.coordination.queue.test_files_of_jobs import FileQueue

PARTS = WHOLE, OUTPUTS, CHECKPOINTS = "abc"


def root(part, attempt, save=1):
    return f"{part}{attempt:03}{save:060}"


class Job(FileQueue):
    """A queue with the job ``a``."""

    def __init__(self, path):
        super().__init__(path)
        self.apply(c.Submit(self.now, (new_job("a", max_attempts=1),), "", ""))

    @property
    def attempt(self):
        return self.record("a")["attempt"]

    def start(self):
        """Releases the running attempt and claims the next. Returns the trees that it is restored from."""
        if self.record("a")["state"] == "running":
            self.apply(c.Release(self.now, ("a",), "asked"))
        (claimed,) = self.apply(c.Claim(self.now, "w1", (c.Pick(1, None),)))
        self.apply(c.Begin(self.now, "w1", (c.Began("a", self.attempt, self.now),)))
        return [snapshot.members[0].whole.root for snapshot in claimed.snapshots]

    def snapshot(self, *saves, by_attempt=True):
        for save in saves:
            trees = (Outputs(root(part, self.attempt, save), 10, 1) for part in PARTS)
            item = c.JobSnapshot("a", self.attempt, self.now, (Snapshot(*trees, resumes=True).packed(),))
            self.apply(c.KeepSnapshots(self.now, (item,), by_attempt))

    def run(self, *seconds):
        """An attempt of each length, with one snapshot at its end."""
        for length in seconds:
            self.start()
            self.now += length * 1000
            self.snapshot(1)

    def end(self, *, ok):
        done = c.AttemptDone("a", self.attempt, "w1", ok, None, None, int(not ok), True, self.now, "exit")
        self.apply(c.Finish(self.now, (done,)))

    @property
    def wanted(self):
        """The trees that are replicated and backed up."""
        roots = {root for root, _ in self.reader.files.wanted_copies("", 100)}
        assert self.reader.files.needed(roots) == roots
        return roots

    def fetch(self, attempt, **options):
        """The tree that ``fetch --attempt`` downloads, or its message."""
        record, choice = self.record("a"), AttemptChoice(attempt, **options)
        if (left := left_by(record, Path(), choice)) is None:
            return why_nothing([NothingToFetch.of(record, attempt)], choice)[0][0]
        assert left.parts[0].root in self.wanted
        return left.parts[0].root


@pytest.fixture
def job(tmp_path):
    return Job(tmp_path)


@pytest.mark.parametrize("saves", [(), (1, 2, 3)], ids=["no later snapshot", "later snapshots"])
@pytest.mark.parametrize("state", ["running", "completed", "failed", "cancelled"])
def test_the_last_snapshot_of_an_earlier_attempt_can_be_fetched(job, state, saves):
    job.start()
    job.snapshot(1, 2)
    job.start()
    job.snapshot(*saves)
    if state == "cancelled":
        job.apply(c.Cancel(job.now, ("a",), "asked"))
    elif state != "running":
        job.end(ok=state == "completed")
    assert job.record("a")["state"] == state
    assert (job.fetch(1), job.fetch(1, checkpoints=True)) == (root(OUTPUTS, 1, 2), root(CHECKPOINTS, 1, 2))
    newest = 20 if saves and state != "completed" else 0
    assert job.reader.files.usage({}, 1)["jobs"][0]["snapshots"] == 20 + newest


def test_the_latest_and_the_longest_attempts_are_kept_but_only_the_newest_are_restored(job):
    job.run(5, 900, 7, 60, 6, 1, 2)
    assert [snapshot["attempt"] for snapshot in job.record("a")["earlier_snapshots"]] == [6, 4, 2]
    assert job.fetch(3) == f"a: the last snapshot of attempt 3 was dropped, because {snapshots.OVER_LIMIT}"
    assert (job.fetch(9), root(OUTPUTS, 3) in job.wanted) == ("a: attempt 9 left no files", False)
    assert job.start() == [root(WHOLE, 7), root(WHOLE, 6)]


@pytest.mark.parametrize("how", ["rm", "prune"])
def test_earlier_snapshots_are_deleted_with_the_job(job, how):
    job.run(1, 1)
    job.end(ok=True)
    sized = {tree[0] for tree in job.reader.retention.sizes(1)}
    assert sized == job.wanted == {root(OUTPUTS, 1), root(CHECKPOINTS, 1)}
    if how == "rm":
        assert root(OUTPUTS, 1) in job.apply(c.DeleteFiles(job.now, ("a",), "asked")).roots
        assert "its files were deleted" in job.fetch(1)
    else:
        job.apply(c.Prune(job.now, ("completed",), job.now + 1, 0, 10))
    assert job.wanted == set()


def test_a_completed_job_that_runs_again_does_not_offer_the_deleted_snapshot_of_its_result(job):
    job.run(1, 1)
    job.end(ok=True)
    job.apply(c.Retry(job.now, "a", "", rerun=True))
    job.start()
    assert (job.fetch(1), job.fetch(2)) == (root(OUTPUTS, 1), "a: attempt 2 left no files")


def test_entries_of_an_older_leader_keep_no_earlier_snapshot(job):
    for _ in range(2):
        job.start()
        job.snapshot(1, 2, by_attempt=False)
    job.start()
    job.snapshot(1, 2)
    assert (job.fetch(1), job.fetch(2)) == ("a: attempt 1 left no files", root(OUTPUTS, 2, 2))


def test_a_queue_from_before_these_tables_gets_them(job, tmp_path):
    job.start()
    job.snapshot(1, by_attempt=False)
    job.reader.close()
    job.state.close()
    with closing(apsw.Connection(path := str(tmp_path / "state.db"))) as db:
        db.execute("DROP TABLE attempt_snapshots; DROP TABLE attempt_trees")
    job.state, job.reader = QueueState(path), QueueReader(path)
    job.start()
    job.snapshot(1, 2)
    assert job.fetch(1) == root(OUTPUTS, 1)


def test_the_fallback_gives_way_first_and_the_longest_attempt_last(job):
    job.run(5, 900, 7, 1)
    job.snapshot(2)
    spare = [old.snapshot for old in job.reader.files.spare_snapshots()]
    assert [(snapshot.attempt, snapshot.n) for snapshot in spare] == [(0, 4), (1, 0), (3, 0), (2, 0)]
    job.apply(c.DropSnapshots(job.now, (*spare[:2], c.SpareSnapshot("a", 0, 5)), "space was needed on w1"))
    assert job.fetch(1) == "a: the last snapshot of attempt 1 was dropped, because space was needed on w1"
    assert job.start() == [root(WHOLE, 4, 2)]


def test_nothing_is_spare_that_the_next_attempt_or_a_pin_needs(job):
    job.start()
    job.snapshot(1, 2)
    job.apply(c.Release(job.now, ("a",), "asked"))
    assert job.reader.files.spare_snapshots() == []
    job.start()
    job.snapshot(1)
    job.apply(c.MarkJobs(job.now, ("a",), "pin"))
    assert [old.snapshot.attempt for old in job.reader.files.spare_snapshots()] == [0]


def test_the_warning_about_resuming_names_an_attempt_whose_snapshot_is_kept(job):
    def warning():
        return job.record("a")["warnings"][0]

    job.run(1, 5)
    job.apply(c.KeepResumeChecks(job.now, (c.ResumeCheck("a", 2, False, "'out/last.pt'", "", 1, ""),)))
    assert warning().endswith("p2pctl fetch --attempt 1 a")

    job.run(9, 2, 30)
    assert "dropped" in job.fetch(1)
    assert warning().endswith("p2pctl fetch --attempt 3 a")

    for attempt in (2, 3, 4):
        snapshots.drop_last_of_attempt(connection(job.state).execute, 1, attempt, snapshots.LOST)
    assert "fetch" not in warning()
