"""Stored logs in the queue: which copy of an attempt's log counts, and how long its tree is needed."""

from __future__ import annotations

import pytest

from coordination.queue import commands as c
from coordination.queue.tables.logs import EMPTY
from tests.unit.coordination.drive import new_job
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, FileQueue


class Jobs(FileQueue):
    """A queue with the jobs ``a`` and ``b``, whose first attempts are claimed."""

    def __init__(self, path):
        super().__init__(path)
        self.apply(c.Submit(self.now, (new_job("a"), new_job("b")), "", ""))
        self.apply(c.Claim(self.now, "w1", tuple(c.Pick(self.record(id)["number"], None) for id in "ab")))

    def keep(self, root, ids="a", *, at_ms=1, final=False, worker="w1", rank=0, attempt=1):
        items = tuple(c.AttemptLog(id, attempt, rank, 10, at_ms, final) for id in ids)
        self.apply(c.KeepLogs(self.now, items, worker, root))

    def forget(self, id):
        self.apply(c.Cancel(self.now, (id,), "operator"))
        self.apply(c.Prune(self.now, ("cancelled",), self.now + 1, -1, 10))


@pytest.fixture
def jobs(tmp_path):
    return Jobs(tmp_path)


def test_batch_is_needed_until_its_last_job_is_pruned(jobs):
    jobs.keep(A, "ab", final=True)
    jobs.forget("a")
    assert (jobs.needed, jobs.reader.files.wanted_copies("", 10)) == ({A}, [(A, 0)])
    jobs.forget("b")
    assert (jobs.needed, jobs.reader.files.wanted_copies("", 10)) == (set(), [])


def test_an_empty_log_has_no_tree_to_copy_or_delete(jobs):
    jobs.keep(EMPTY, final=True)
    assert (len(jobs.reader.files.logs_of("a", 1)), jobs.reader.files.wanted_copies("", 10)) == (1, [])
    jobs.apply(c.Cancel(jobs.now, ("a",), "operator"))
    deleted = jobs.apply(c.DeleteFiles(jobs.now, ("a",), "requested", logs=True, inputs=False, force=False))
    assert (deleted.ids, deleted.roots) == (["a"], [])


@pytest.mark.parametrize(
    ("first", "second", "kept"),
    [
        pytest.param({"at_ms": 1}, {"at_ms": 2}, B, id="newer"),
        pytest.param({"at_ms": 2}, {"at_ms": 1}, A, id="older"),
        pytest.param({"at_ms": 2}, {"at_ms": 1, "final": True}, B, id="final"),
        pytest.param({"final": True}, {"at_ms": 2}, A, id="periodic after final"),
        pytest.param({"final": True}, {"at_ms": 2, "final": True}, A, id="final after final"),
    ],
)
def test_a_copy_replaces_only_an_older_periodic_one(jobs, first, second, kept):
    jobs.keep(A, **first)
    jobs.keep(B, **second)
    assert jobs.needed == {kept}


def test_each_member_of_a_gang_has_its_own_copy(jobs):
    jobs.keep(B, worker="w2", rank=1)
    jobs.keep(A)
    jobs.keep(C, attempt=2)
    jobs.keep(C, "x")
    assert [(log.worker, log.root) for log in jobs.reader.files.logs_of("a", 1)] == [("w1", A), ("w2", B)]
    assert jobs.needed == {A, B}
