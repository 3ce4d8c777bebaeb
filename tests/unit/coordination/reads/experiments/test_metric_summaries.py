"""The summaries of jobs' metrics in the queue, and the choice of the best run."""

import math
from contextlib import closing

import pytest

from coordination.jobs.experiments import metric_summary
from coordination.jobs.experiments.objective import CandidateRun, Objective
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.reads.experiments.metrics import summaries_between
from coordination.reads.reader import QueueReader
from p2p.features.experiments.metrics.points import Point, extent_of
from tests.unit.coordination.drive import Queue, connection, new_job


def packed(first_step=1, **metrics):
    points = {name: [Point(*point) for point in enumerate(values, first_step)] for name, values in metrics.items()}
    return metric_summary.packed({name: extent_of(some) for name, some in points.items()})


def summaries(queue, id, live=None):
    """Those of a job, or of an array's members."""
    run = connection(queue.state).execute
    numbers = "SELECT seq + 1, seq + size FROM arrays WHERE id = ?1 UNION ALL SELECT seq, seq FROM jobs WHERE id = ?1"
    return summaries_between(run, *next(run(numbers, (id,)), (0, -1)), live)


def summary(queue, id="a", live=None):
    return next(iter(summaries(queue, id, live).values()), None)


@pytest.fixture
def queue():
    queue = Queue()
    queue.submit(new_job("a"))
    queue.claim("a")
    return queue


@pytest.mark.parametrize("end", ["completed", "failed", "cancelled"])
def test_summary_is_stored_however_the_attempt_ends_and_is_pruned_with_the_job(queue, end):
    if end == "cancelled":
        queue.cancel("a")
    queue.finish("a", ok=end == "completed", retryable=False, metrics=packed(loss=[3, 1, 2]))
    assert queue.states("a") == [end]
    assert summary(queue) == {"loss": {"last": 2, "min": 1, "max": 3, "step": 3}}
    queue.prune(end, keep=0)
    assert queue.rows("metrics") == []


def test_numbers_of_the_result_are_the_last_values(queue):
    queue.finish("a", result=b'{"loss": 0.5, "test": {"acc": "0.9"}, "note": "x"}', metrics=packed(loss=[3, 1]))
    assert summary(queue) == {
        "loss": {"last": 0.5, "min": 0.5, "max": 3, "step": 2},
        "test.acc": {"last": 0.9, "min": 0.9, "max": 0.9, "step": None},
    }


@pytest.mark.parametrize(("first_step", "lowest"), [(3, 1), (1, 4)], ids=["resumed", "restarted"])
def test_an_earlier_attempt_counts_only_if_the_next_one_resumed(queue, first_step, lowest):
    queue.finish("a", ok=False, metrics=packed(loss=[3, 1]))
    queue.wake()
    queue.claim("a")
    later = packed(first_step, loss=[5, 4])
    assert summary(queue, live={queue.column("a", "seq"): later})["loss"]["min"] == lowest
    queue.finish("a", attempt=2, metrics=later)
    assert summary(queue)["loss"]["min"] == lowest


def test_attempt_without_a_result_has_the_summary_of_its_snapshot(queue):
    snapshot = Snapshot(Outputs("0" * 64, 1, 1), metrics=packed(loss=[3, 1]).decode())
    queue.apply(c.KeepSnapshots(1, (c.JobSnapshot("a", 1, 1, (snapshot.packed(),)),)))
    assert summary(queue)["loss"]["min"] == 1
    queue.finish("a", metrics=packed(loss=[3, 1, 2]))
    assert summary(queue)["loss"]["last"] == 2


def test_best_member_is_the_first_completed_one_with_the_best_value(tmp_path):
    queue = Queue(str(tmp_path / "state.db"))
    queue.submit(new_job("a", array="1-6", max_attempts=1))
    runs = [[math.nan], [2, 0.5, 9], [0.5], [0.1], None, [1, math.nan]]
    for index, values in enumerate(runs, 1):
        queue.claim(f"a.{index}")
        queue.finish(f"a.{index}", ok=index != 4, metrics=values and packed(val=values))
    with closing(QueueReader(queue.state._path)) as reader:
        runs = reader.runs.members("a")
    queue.state.close()
    members = [CandidateRun(run["id"], run["metrics"], False) for run in runs if run["state"] == "completed"]
    assert Objective("val").best(members)[:2] == ("a.2", 0.5)
    assert Objective.parse("val:max").best(members)[:2] == ("a.2", 9)
    assert Objective("absent").best(members) is None
    assert runs[5]["metrics"] == {"val": {"last": None, "min": 1, "max": 1, "step": 2}}


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("val", "lowest val"),
        ("val:min", "lowest val"),
        ("acc:max", "highest acc"),
        ("a:b", "lowest a:b"),
        ("val:last", "lowest last val"),
        ("a:last:max", "highest last a"),
        ("a:max:last", "highest last a"),
    ],
)
def test_notation_of_an_objective(text, words):
    assert Objective.parse(text).in_words == words


def test_objective_needs_a_metric():
    with pytest.raises(ValueError, match="must name a metric"):
        Objective.parse(":max")
