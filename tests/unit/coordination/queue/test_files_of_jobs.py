"""The file trees that the queue references, and for how long. Nodes keep exactly those trees."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import Refused
from coordination.jobs.kinds import Kinds
from coordination.leader.submitting.named_files import LARGE_BYTES
from coordination.leader.submitting.submission import Submission
from coordination.queue import commands as c
from coordination.queue.tables.files import KEPT, Outputs, Saved
from coordination.reads.files.names import NameVersion
from coordination.reads.reader import QueueReader
from coordination.scheduling.fit import need_of
from tests.unit.coordination.drive import Queue, new_job
from tests.unit.coordination.leader.harness import LeaderWithWorkers

A, B, C, D = (letter * 64 for letter in "abcd")


class FileQueue(Queue):
    """A queue in a file, with a reader that reports which of the trees A to D are needed."""

    def __init__(self, path: Path) -> None:
        super().__init__(str(path / "state.db"))
        self.reader = QueueReader(str(path / "state.db"))

    @property
    def needed(self) -> set[str]:
        return self.reader.files.needed((A, B, C, D))

    def left(self, id: str) -> list[tuple[int, str, bool]]:
        """Return (attempt, root, ok) for the outputs of each attempt."""
        return [(left["attempt"], left["root"], left["ok"]) for left in self.record(id)["outputs"]]

    def record(self, id: str) -> dict[str, Any]:
        record = self.reader.job(id)
        assert record is not None
        return record

    def put(self, root: str, **changes: Any) -> Any:
        fields = {"size": 5, "files": 1, "kind": "data", "tags": (), "copies": 0, "keep": 0} | changes
        return self.apply(c.PutFiles(self.now, "data/a", root, **fields))

    def save(self, id: str, *roots: str, attempt: int = 1, worker: str = "w1") -> None:
        """Checkpoints of a running attempt, one entry each."""
        for root in roots:
            self.apply(c.Begin(self.now, worker, (c.Began(id, attempt, self.now, saved=saved(root)),)))

    def saved(self, id: str) -> list[str]:
        return [saved["root"] for saved in self.record(id)["checkpoints"]]


def saved(root: str) -> bytes:
    return json.dumps(Saved("step", root, 5, 1)._asdict()).encode()


def outputs(root: str) -> bytes:
    return Outputs(root, 5, 1).packed()


@pytest.fixture
def queue(tmp_path: Path) -> FileQueue:
    return FileQueue(tmp_path)


@pytest.fixture
def running(queue: FileQueue) -> FileQueue:
    queue.submit(new_job("a"))
    queue.claim("a")
    queue.begin("a")
    return queue


# -- outputs -----------------------------------------------------------------------------------------------------------


def test_outputs_are_published_together_with_the_result(running: FileQueue) -> None:
    running.finish("a", outputs=outputs(A))
    assert (running.record("a")["state"], running.left("a")) == ("completed", [(1, A, True)])


def test_outputs_of_failed_attempts_are_kept_separately(running: FileQueue) -> None:
    running.finish("a", ok=False, outputs=outputs(A))
    running.claim("a")
    running.finish("a", attempt=2, outputs=outputs(B))
    assert running.left("a") == [(2, B, True), (1, A, False)]


@pytest.mark.parametrize("way", ["an older attempt", "another worker", "after it was cancelled"])
def test_a_stale_attempt_publishes_nothing(running: FileQueue, way: str) -> None:
    if way == "an older attempt":
        running.release("a")
        running.claim("a", worker="w2")
    if way == "after it was cancelled":
        running.cancel("a")
    worker = "w3" if way == "another worker" else "w1"
    assert isinstance(running.finish("a", worker=worker, outputs=outputs(A)), Refused)
    assert (running.left("a"), running.needed) == ([], set())


def test_each_gang_member_has_its_own_outputs(queue: FileQueue) -> None:
    queue.submit(new_job("g", requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(c.ClaimGang(queue.now, 1, (c.Place("w0", None), c.Place("w1", None))))
    for worker, root in (("w1", B), ("w0", A)):
        queue.finish("g", worker=worker, outputs=outputs(root))
    assert [(left["rank"], left["root"]) for left in queue.record("g")["outputs"]] == [(0, A), (1, B)]


def test_files_are_needed_until_their_job_is_pruned(queue: FileQueue) -> None:
    queue.submit(new_job("a", files=(A,)))
    queue.claim("a")
    queue.finish("a", outputs=outputs(B))
    assert queue.needed == {A, B}
    queue.prune()
    assert queue.needed == set()


def test_the_folder_of_a_schedule_is_needed_between_its_runs(queue: FileQueue) -> None:
    body = json.dumps({"cron": "0 3 * * *", "job": {"command": ["train"], "working_dir": A}})
    queue.apply(c.PutSchedule(queue.now, "nightly", body, "api", queue.now + 1_000))
    assert (queue.needed, queue.reader.files.wanted_copies("", 10)) == ({A}, [(A, 0)])
    queue.apply(c.DropSchedule(queue.now, "nightly", "api"))
    assert queue.needed == set()


def test_array_needs_its_files_until_its_last_member_is_pruned(queue: FileQueue) -> None:
    queue.submit(new_job("a", array="1-3%1", files=(A,)))
    for index in (1, 2, 3):
        queue.claim(f"a.{index}")
        queue.finish(f"a.{index}")
        queue.prune()
        assert queue.needed == ({A} if index < 3 else set())


# -- names -------------------------------------------------------------------------------------------------------------


def test_name_gets_a_new_version_whenever_its_content_changes(queue: FileQueue) -> None:
    answers = [queue.put(root) for root in (A, A, B, A)]
    assert [(answer["version"], answer["created"]) for answer in answers] == [
        (1, True), (1, False), (2, True), (3, True),
    ]  # fmt: skip
    found = queue.reader.files.find("data/a", 0)
    assert found is not None
    assert (found.version, found.root) == (3, A)


def test_oldest_versions_beyond_the_limit_are_dropped(queue: FileQueue) -> None:
    for root in (A, B, C):
        queue.put(root, keep=2)
    assert ([version.version for version in queue.reader.files.versions("data/a")], queue.needed) == ([3, 2], {B, C})


def test_a_version_that_is_dropped_frees_its_files_unless_a_job_needs_them(queue: FileQueue) -> None:
    queue.put(A)
    queue.put(B)
    queue.submit(new_job("a", files=(A,)))
    assert queue.apply(c.DropFiles(queue.now, "data/a", 0)) == 2
    assert queue.needed == {A}
    refused = queue.apply(c.DropFiles(queue.now, "data/a", 0))
    assert (refused.status, refused.detail) == (404, "there are no files 'data/a'")


# -- checkpoints with weights ------------------------------------------------------------------------------------------


def test_the_newest_checkpoints_of_a_running_job_are_kept_and_no_others(running: FileQueue) -> None:
    running.save("a", A, B, C, C)
    assert running.saved("a") == [C, B]
    assert len(running.saved("a")) == KEPT
    assert running.needed == {B, C}


@pytest.mark.parametrize("end", ["lost", "failed", "preempted", "released", "cancelled and retried"])
def test_next_attempt_gets_the_checkpoints_however_the_last_one_stopped(running: FileQueue, end: str) -> None:
    running.save("a", A)
    if end == "lost":
        running.apply(c.Expire(running.now, (c.Lapse("a", 1, "lease_lapsed"),)))
    elif end == "released":
        running.release("a")
    elif end == "cancelled and retried":
        running.cancel("a")
        assert running.needed == set()
        running.retry("a")
    else:
        cause = "preempted" if end == "preempted" else "exit"
        running.finish("a", ok=False, cause=cause, saved=saved(B))
    (again,) = running.claim("a", worker="w2")
    told_with_its_end = [B] if end in ("failed", "preempted") else []
    assert [checkpoint.root for checkpoint in again.saved] == [*told_with_its_end, A]
    assert running.needed == {A, *told_with_its_end}


def test_checkpoint_files_of_a_superseded_attempt_are_ignored(running: FileQueue) -> None:
    running.save("a", A)
    running.release("a")
    running.claim("a", worker="w2")
    running.save("a", B)
    running.finish("a", ok=False, saved=saved(C))
    assert running.saved("a") == [A]


def test_checkpoint_files_saved_after_a_cancel_are_kept(running: FileQueue) -> None:
    running.cancel("a")
    done = c.AttemptDone("a", 1, "w1", False, None, "ended", None, True, running.now, "cancelled", saved=saved(A))
    running.apply(c.Finish(running.now, (done,), inherits=True))
    assert running.saved("a") == [A]


def test_only_the_first_member_of_a_gang_saves_files(queue: FileQueue) -> None:
    queue.submit(new_job("g", requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(c.ClaimGang(queue.now, 1, (c.Place("w0", None), c.Place("w1", None))))
    queue.save("g", A, worker="w0")
    queue.save("g", B, worker="w1")
    queue.finish("g", ok=False, worker="w1", saved=saved(C))
    assert queue.saved("g") == [A]


def test_checkpoints_are_not_needed_once_the_job_has_completed(running: FileQueue) -> None:
    running.save("a", A)
    running.finish("a")
    assert running.needed == set()
    running.prune()
    assert not running.rows("saved_files")


def test_name_with_one_copy_does_not_lower_the_copies_of_equal_outputs(running: FileQueue) -> None:
    running.put(A, copies=1)
    assert running.reader.files.wanted_copies("", 10) == [(A, 1)]
    running.finish("a", outputs=outputs(A))
    assert running.reader.files.wanted_copies("", 10) == [(A, 0)]


def test_wanted_copies_lists_the_needed_trees(running: FileQueue) -> None:
    running.put(A, copies=-1)
    running.save("a", B)
    assert running.reader.files.wanted_copies("", 10) == [(A, -1), (B, 0)]
    running.finish("a", outputs=outputs(C))
    assert running.reader.files.wanted_copies("", 10) == [(A, -1), (C, 0)]
    assert running.reader.files.wanted_copies(A, 10) == [(C, 0)]


# -- builds ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "packed",
    [b"", b"1", b"{}", b'{"root":"x","size":1,"files":1,"name":"a"}', saved(A).replace(b"5", b"-5"),
     saved(A).replace(b"step", b"\\udc80"), outputs(A)],
)  # fmt: skip
async def test_a_description_that_voters_could_not_apply_never_reaches_the_journal(
    tmp_path: Path, packed: bytes
) -> None:
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.give("a", "w")
    before = leader.state.applied_index
    with pytest.raises(Refused) as refused:
        await leader.dispatcher.heartbeats.keep_checkpoints("w", (c.Began("a", 1, 5, saved=packed),))
    assert (refused.value.status, leader.state.applied_index) == (422, before)
    leader.close()


def test_unknown_fields_in_a_description_are_ignored(running: FileQueue) -> None:
    running.finish("a", outputs=outputs(A)[:-1] + b',"owner":"me"}')
    assert running.left("a") == [(1, A, True)]


def test_large_inputs_affect_placement_but_are_hidden_from_requires(queue: FileQueue) -> None:
    versions = {"data/a": NameVersion("data/a", 1, A, LARGE_BYTES, 9, "data", "", 0, 0)}
    submission = Submission(Kinds({}, {}), queue.now, batch=False)
    submission.add({"command": ["train"], "inputs": ["data/a"]})
    ((job,), _) = submission.finish(files=versions)
    assert (need_of(job.requires).files, job.files) == ((A,), (A,))
    queue.submit(job)
    record = queue.record(job.id)
    assert (record["requires"], record["inputs"]["data/a"]["version"]) == ({}, 1)
