"""Entries without today's flags keep their old effect, and today's rules continue from the rows that they leave."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import recorded
from coordination.reads.files.names import FileReads
from coordination.reads.streaks import StreakReads
from tests.unit.coordination.drive import T0, Queue, connection, new_job
from tests.unit.coordination.queue.test_files_of_jobs import A, B, C, D
from tests.unit.coordination.queue.test_snapshot_ranking import OVERDUE, keeping, state

PUBLISHES = {
    "requires": '{"features":["publish_outputs"]}',
    "spec": b'{"publish":"net","publisher":{"user":"","only_own":false}}',
}


def complete(queue: Queue, id: str, outputs: bytes, **flags: bool) -> None:
    queue.claim(id)
    done = c.AttemptDone(id, 1, "w1", True, None, None, 0, False, T0, "exit", outputs=outputs)
    queue.apply(c.Finish(T0, (done,), **flags))


@pytest.mark.parametrize("projects", [False, True])
def test_project_tree_is_recorded_only_with_its_flag(projects: bool) -> None:
    queue, project = Queue(), Outputs(B, 2, 2)
    queue.submit(new_job("a"))
    complete(queue, "a", Outputs(A, 1, 1).packed(project), projects=projects)
    files = FileReads(connection(queue.state).execute)
    assert [left.as_json().get("project") for left in files.left_by(1)] == [project._asdict() if projects else None]
    assert bool(files.needed([project.root])) == projects
    assert files.left_between(0, 2) == {"jobs": 1, "files": 1, "size": 1}


def test_file_times_are_recorded_only_with_their_flag() -> None:
    queue = Queue()
    for id, root, times in (("a", A, False), ("b", B, True)):
        queue.submit(new_job(id, **PUBLISHES))
        complete(queue, id, Outputs(root, 1, 1).packed(times="LEFT"), projects=True, times=times)
    files = FileReads(connection(queue.state).execute)
    assert [version.times for version in files.versions("net")] == ["LEFT", ""]
    assert [left.times for seq in (1, 2) for left in files.left_by(seq)] == ["", "LEFT"]


def test_number_of_a_dropped_version_is_used_again_only_without_the_flag() -> None:
    queue = Queue()

    def put(root: str, *, numbers_once: bool = False) -> int:
        return queue.apply(c.PutFiles(T0, "net", root, 1, 1, "data", (), 0, 0, numbers_once=numbers_once))["version"]

    assert [put(A), put(B), queue.apply(c.DropFiles(T0, "net", 2)), put(C)] == [1, 2, 1, 2]
    assert queue.apply(c.DropFiles(T0, "net", 2, by_hand=True)) == 1
    assert put(D, numbers_once=True) == 3


def test_only_counted_runs_of_a_schedule_make_a_streak() -> None:
    queue = Queue()
    queue.apply(c.PutSchedule(T0, "nightly", '{"cron": "0 3 * * *"}', "api", 1))
    for due, is_counted in ((1, False), (2, True)):
        queue.apply(c.RunSchedule(T0, "nightly", due, due + 1, (new_job(f"j{due}"),), "", is_counted=is_counted))
        queue.claim(f"j{due}")
        queue.finish(f"j{due}", ok=False, retryable=False)
    (streak,) = StreakReads(connection(queue.state).execute).all()
    assert (streak.name, streak.failures, streak.job, streak.error) == ("nightly", 1, "j2", "boom")


def test_unranked_snapshots_are_the_two_newest_and_are_ranked_with_the_next() -> None:
    queue = Queue()

    def roots() -> list[str]:
        return [kept.members[0].whole.root for kept in recorded(connection(queue.state).execute, 1)]

    queue.submit(new_job("a"))
    queue.claim("a")
    for snapshot in (state(A, 1), state(B, 2), state(C, 3, **OVERDUE)):
        queue.apply(replace(keeping(T0, 1, snapshot), ranks=False))
    assert roots() == [C, B]
    queue.finish("a", ok=False)
    queue.claim("a")
    queue.apply(keeping(T0, 2, state(D, 0)))
    done = c.AttemptDone("a", 2, "w1", False, None, None, 1, True, 1, "exit")
    queue.apply(c.Finish(T0, (done,), rulings=(c.Ruling("a", 2, "w1", at_once=True, switches_snapshot=True),)))
    assert roots() == [B, D]
