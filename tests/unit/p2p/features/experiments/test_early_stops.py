"""A worker reports the rungs of its attempts, and stops those that the leader decides against."""

from __future__ import annotations

import json
import math
import time
from types import SimpleNamespace

import pytest

from coordination.errors import Refused
from coordination.job_warnings import NOT_COMPARED
from coordination.jobs.experiments import halving
from p2p.features.experiments.early_stops import EarlyStops, rungs_of
from p2p.features.experiments.metric_watch import MetricWatch
from p2p.features.experiments.metrics.points import Point
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase

NAN = math.nan


def points(values, steps=range(1, 100)):
    return [Point(*pair) for pair in zip(steps, values, strict=False)]


@pytest.mark.parametrize(
    ("text", "values", "rungs"),
    [
        pytest.param("val", [5], [], id="too few"),
        pytest.param("val", [5, 6, 4, 1, 2, 3, 0], [(2, 5), (6, 1)], id="lowest so far"),
        pytest.param("val:max", [5, 6, 4, 1, 2, 3, 9], [(2, 6), (6, 6)], id="highest so far"),
        pytest.param("val", [NAN, 6, 4, 1, 2, NAN], [(2, 6), (6, None)], id="NaN counts only at the rung"),
    ],
)
def test_value_at_a_rung_is_the_best_until_then(text, values, rungs):
    assert rungs_of(halving.parse(text), points(values)) == rungs


@pytest.mark.parametrize(
    ("steps", "rungs"),
    [
        pytest.param([9, 19, 29, 39, 49, 59], [(2, 8), (6, 4)], id="from the beginning"),
        pytest.param([49, 59, 69], [(6, 8)], id="resumed"),
        pytest.param([9, 9, 19, 19, 29, 29], [(2, 7)], id="two ranks"),
    ],
)
def test_reports_of_a_later_attempt_are_counted_by_their_steps(steps, rungs):
    assert rungs_of(halving.parse("val"), points([9, 8, 7, 6, 5, 4], steps), lacks_earlier=True) == rungs


class Worker:
    """Real metric files, and a leader that stops the jobs in `losers`."""

    def __init__(self, folder):
        self.folder, self.has_leader, self.losers, self.sent, self.stopped = folder, True, set(), [], set()
        self.metrics = MetricWatch(SimpleNamespace(jobs={}), self, 1)
        self.saving, self.trends = set(), {}
        self.stops = EarlyStops(self.metrics, self, self.stop, lambda job: job.id in self.saving)

    async def reach_rungs(self, job, attempt, values, trend):
        if not self.has_leader:
            raise Refused(503, "no leader is known")
        self.sent.append((job, values))
        self.trends[job] = trend
        return job in self.losers

    async def stop(self, notices):
        self.stopped.update(notice.job for notice in notices)

    def start(self, id, *values, attempt=1, name="val"):
        (self.folder / id).mkdir()
        job = LocalJob(id=id, attempt=attempt, spec=ClaimedSpec({"stop_early": "val"}), directory=str(self.folder / id))
        job.phase, job.started_ms = Phase.RUNNING, round(time.time() * 1000)
        self.report(job, *values, name=name)
        self.stops.watch(job)
        return job

    def report(self, job, *values, name="val"):
        with (job.folder / "reports.jsonl").open("a") as file:
            file.writelines(json.dumps({name: value}) + "\n" for value in values)

    def finish(self, job, *, completed=True):
        job.phase = Phase.ENDED
        collected = self.metrics.finish(job, math.inf, completed=completed)
        self.metrics.forget(job.key)
        return collected.warnings


@pytest.fixture
def worker(tmp_path):
    return Worker(tmp_path)


async def test_rungs_wait_for_a_leader_and_are_then_sent_once_with_the_best_first(worker):
    worker.has_leader, worker.losers = False, {"poor"}
    worker.start("poor", 9, 8)
    worker.start("good", 2, 1)
    await worker.stops.poll()
    assert not worker.stopped
    worker.has_leader = True
    await worker.stops.poll()
    await worker.stops.poll()
    assert (worker.sent, worker.stopped) == ([("good", [(2, 1)]), ("poor", [(2, 8)])], {"poor"})


async def test_trend_covers_the_reports_up_to_the_rung(worker):
    worker.start("a", 1, 2, 0, 0, 0)
    await worker.stops.poll()
    assert worker.trends == {"a": 0.5}


async def test_save_in_progress_delays_the_stop_for_at_most_the_grace_period(worker):
    worker.losers, worker.saving = {"a", "b"}, {"a", "b"}
    worker.start("a", 9, 8).spec.grace_seconds = 3_600
    worker.start("b", 9, 8).spec.grace_seconds = 0
    await worker.stops.poll()
    assert worker.stopped == {"b"}
    worker.saving = set()
    await worker.stops.poll()
    assert worker.stopped == {"a", "b"}


async def test_last_values_of_a_finished_attempt_are_still_sent(worker):
    job = worker.start("a", 2)
    await worker.stops.poll()
    worker.report(job, 1)
    worker.finish(job)
    await worker.stops.poll()
    assert worker.sent == [("a", [(2, 1)])]
    assert not worker.stops._watched


async def test_later_attempt_of_a_loser_is_stopped_before_it_reports(worker):
    worker.losers = {"a"}
    job = worker.start("a", attempt=2)
    await worker.stops.poll()
    assert worker.stopped == {"a"}
    assert not worker.finish(job, completed=False)


@pytest.mark.parametrize(
    ("values", "name", "warning"),
    [
        ([2, 1], "loss", "it never reported 'val', only loss"),
        ([], "val", "it never reported 'val' or any other metric"),
        ([2], "val", "it reported 'val' only once, and the first rung is at 2 reports"),
    ],
)
def test_run_that_could_not_be_compared_has_a_warning(worker, values, name, warning):
    assert worker.finish(worker.start("a", *values, name=name)) == [NOT_COMPARED(warning, metric="val")]
