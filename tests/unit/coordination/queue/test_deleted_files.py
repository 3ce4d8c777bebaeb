"""Deleting the files of finished jobs, and reporting storage usage."""

from __future__ import annotations

import pytest

from coordination.errors import Refused
from coordination.queue import commands as c
from tests.unit.coordination.drive import connection, new_job
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D, FileQueue, outputs


class Jobs(FileQueue):
    """The job ``a`` has failed with the outputs A, the checkpoint B, the logs C and the inputs D."""

    def __init__(self, path):
        super().__init__(path)
        self.submit(new_job("a", files=(D,), max_attempts=1, spec=b'{"command":["true"],"name":"train","user":"ada"}'))
        self.claim("a")
        self.save("a", B)
        self.finish("a", ok=False, outputs=outputs(A), checkpoint=b'{"step":1}')
        self.store_logs()

    def store_logs(self):
        self.apply(c.KeepLogs(self.now, (c.AttemptLog("a", 1, 0, 10, 1, True),), "w1", C))

    def delete(self, *ids, **options):
        return self.apply(c.DeleteFiles(self.now, ids, "by hand", **options))

    def pin(self, id):
        query = "SELECT seq, 1 FROM jobs WHERE id = ?1 UNION SELECT seq, 1 FROM arrays WHERE id = ?1"
        connection(self.state).execute(f"INSERT INTO kept_jobs (seq, pinned) {query}", (id,))

    def complete_array(self):
        self.submit(new_job("s", array="1-2", spec=b'{"command":["true"],"name":"sweep","user":"ada"}'))
        for member in ("s.1", "s.2"):
            self.claim(member)
            self.finish(member, outputs=outputs(A))


@pytest.fixture
def jobs(tmp_path):
    return Jobs(tmp_path)


def test_record_stays_and_shows_the_time_and_reason_of_the_deletion(jobs):
    assert "files_deleted" not in jobs.record("a")
    assert jobs.delete("a") == (["a"], {}, [A, B])
    record = jobs.record("a")
    assert record["files_deleted"] == {"at": jobs.now / 1000, "reason": "by hand", "logs": False, "inputs": False}
    assert (record["outputs"], record["checkpoints"], jobs.needed) == ([], [], {C, D})
    jobs.prune()
    assert jobs.rows("deleted_files") == []


def test_logs_that_arrive_after_their_deletion_are_not_recorded(jobs):
    jobs.delete("a", logs=True)
    jobs.store_logs()
    assert jobs.needed == {D}


def test_retry_starts_without_the_deleted_checkpoint(jobs):
    jobs.delete("a")
    jobs.retry("a")
    (claimed,) = jobs.claim("a")
    assert (claimed.checkpoint, claimed.saved) == (None, ())
    assert "files_deleted" not in jobs.record("a")


def test_retry_is_rejected_after_the_inputs_were_deleted(jobs):
    assert D in jobs.delete("a", inputs=True).roots
    refused = jobs.retry("a")
    assert isinstance(refused, Refused) and "inputs were deleted" in refused.detail


def test_unknown_unfinished_and_pinned_jobs_are_skipped(jobs):
    jobs.complete_array()
    jobs.submit(new_job("b"))
    jobs.pin("a")
    jobs.pin("s")
    skipped = {"a": "pinned", "s.1": "pinned", "b": "unfinished", "x": "unknown"}
    assert jobs.delete(*skipped) == ([], skipped, [])
    assert [target.is_pinned for target in jobs.reader.files.targets("s")] == [True] * 3
    assert jobs.delete(*skipped, force=True).ids == ["a", "s.1"]
    assert A in jobs.needed, "s.2 has the same outputs"


def test_usage_sums_arrays_and_counts_shared_content_for_each_owner(jobs):
    jobs.complete_array()
    jobs.pin("s")
    jobs.put(A)
    usage = jobs.reader.files.usage({D: 100}, 10)
    rows = [(job["id"], job["outputs"], job["logs"], job["inputs"], job["pinned"]) for job in usage["jobs"]]
    assert rows == [("a", 5, 10, 100, False), ("s", 10, 0, 0, True)]
    assert usage["users"] == [{"user": "ada", "jobs": 2, "size": 125}]
    assert (usage["names"], usage["size"]) == ([{"name": "data/a", "versions": 1, "size": 5}], 130)
    bounded = jobs.reader.files.usage({}, 1)
    assert ([row["name"] for row in bounded["job_names"]], bounded["counts"]["job_names"]) == (["train"], 2)
