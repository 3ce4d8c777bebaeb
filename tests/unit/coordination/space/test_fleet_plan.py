"""Which results the space plan deletes, and when it starts their warning."""

from __future__ import annotations

import pytest

from coordination.queue.tables.kept_jobs import FinishedJob
from coordination.space import fleet_plan
from coordination.space.amounts import UNLIMITED, Space, StoreSpace, store_space, total
from coordination.space.fleet_plan import JobResultTrees, NamedVersion, TreeOnNodes, plan
from coordination.space.forecast import DAY_MS, usable

HOUR_MS = DAY_MS // 24
SIZE = Space(1_000, 10)
WEEK = 7 * 24


def result(number, at_ms, keep=None):
    job = FinishedJob(at_ms, number, f"job{number}", True, False, False, None, None)
    return JobResultTrees(job, [TreeOnNodes(job.id, SIZE, ("a", "b"))], keep)


def stores(stored, capacity):
    return dict.fromkeys("ab", store_space(stored, capacity - stored))


class Fleet:
    """Two nodes that both store every result. It carries out the plan every three hours."""

    def __init__(self, capacity):
        self.capacity, self.results, self.now, self.made = capacity, {}, 0, 0
        self.rejected = self.deleted = 0

    def stored(self):
        return SIZE * len(self.results)

    def run(self, hours, *, jobs_per_hour=1):
        for _ in range(hours // 3):
            self.now += 3 * HOUR_MS
            for _ in range(3 * jobs_per_hour):
                self.made += 1
                if self.stored() + SIZE - self.capacity:
                    self.rejected += 1
                else:
                    self.results[f"job{self.made}"] = result(self.made, self.now)
            self.carry_out()

    def carry_out(self):
        results = list(self.results.values())
        self.plan = plan(stores(self.stored(), self.capacity), results, [], copies=2, now_ms=self.now)
        for deletion in self.plan.delete:
            assert self.now - self.results.pop(deletion.job).job.warned_ms >= DAY_MS
            self.deleted += 1
        warned = {job.id for job in self.plan.warn}
        for id, known in self.results.items():
            warned_ms = (known.job.warned_ms or self.now) if id in warned else None
            self.results[id] = known._replace(job=known.job._replace(warned_ms=warned_ms))


@pytest.mark.parametrize(
    ("capacity", "resource"),
    [(Space(SIZE.bytes * WEEK, UNLIMITED), "bytes"), (Space(UNLIMITED, SIZE.inodes * WEEK), "inodes")],
)
def test_steady_fleet_never_stops_on_disks_that_hold_a_week(capacity, resource):
    fleet = Fleet(capacity)
    fleet.run(3 * 24)
    assert not fleet.plan.warn
    fleet.run(6 * 24)
    assert (fleet.plan.filling.resource, fleet.plan.running_out) == (resource, [])
    fleet.run(3 * 24, jobs_per_hour=0)
    fleet.run(3 * 24)
    assert fleet.deleted and not fleet.rejected
    assert len(fleet.results) >= 0.89 * WEEK, "the forecast deletes nothing"


def test_burst_that_the_forecast_missed_deletes_nothing_before_its_day():
    fleet = Fleet(SIZE * WEEK)
    fleet.run(24)
    fleet.run(3, jobs_per_hour=WEEK)
    fleet.run(21)
    assert (fleet.deleted, fleet.plan.full) == (0, ["a", "b"])
    fleet.run(6)
    assert fleet.deleted and not fleet.plan.full


@pytest.mark.parametrize(("keep", "is_warned"), [(None, True), (50, False), (500, True)])
def test_disks_that_fill_within_a_day_warn_immediately_unless_keep_fits(keep, is_warned):
    results = [result(number, number * 2_000, keep) for number in range(10)]
    found = plan(stores(SIZE * 10, SIZE * 100), results, [], copies=2, now_ms=20_000)
    assert (len(found.warn), found.delete) == (10 * is_warned, [])
    assert [round(forecast.days * 86_400) for forecast in found.running_out] == [180] * is_warned


def test_a_few_large_results_are_not_a_trend():
    results = [result(number, number) for number in range(3)]
    found = plan(stores(SIZE * 3, SIZE * 20), results, [], copies=2, now_ms=1_000)
    assert (found.warn, found.running_out) == ([], [])


@pytest.mark.parametrize(("keep", "resources"), [(None, ["bytes", "versions"]), (100, [])])
def test_named_files_are_forecast_but_never_deleted(monkeypatch, keep, resources):
    monkeypatch.setattr(fleet_plan, "MAX_VERSIONS", 200)
    named = [NamedVersion(hour * HOUR_MS, TreeOnNodes(str(hour), SIZE, ("a", "b")), keep) for hour in range(100)]
    space = stores(total(version.tree.size for version in named), SIZE * 200)
    found = plan(space, [], named, copies=2, now_ms=100 * HOUR_MS)
    assert [forecast.resource for forecast in found.running_out] == resources
    assert all(forecast.days == pytest.approx(100 / 24) for forecast in found.running_out)


def test_node_that_has_not_reported_counts_as_having_room():
    results = [result(number, number) for number in range(100)]
    space = {**stores(SIZE * 100, SIZE * 100), "c": StoreSpace(), "d": StoreSpace()}
    assert plan(space, results, [], copies=2, now_ms=1_000) == ([], [], [], [], None, [])


def test_one_large_disk_cannot_hold_both_copies():
    assert usable([1_000, 10, 20], 2) == 60
    assert usable([30, 10, 20, -5], 2) == 60


@pytest.mark.parametrize("share", [0.2, 0.6])
def test_one_large_upload_is_not_growth(share):
    dataset = TreeOnNodes("dataset", SIZE * 100 * share, ("a", "b"))
    found = plan(
        stores(dataset.size + SIZE, SIZE * 100), [result(1, 0)], [NamedVersion(0, dataset)], copies=2, now_ms=HOUR_MS
    )
    assert (found.warn, found.running_out) == ([], [])


def test_results_from_a_clock_that_was_ahead_are_not_a_burst():
    results = [result(hour, hour * HOUR_MS) for hour in range(48)]
    found = plan(stores(SIZE * 48, SIZE * WEEK), results, [], copies=2, now_ms=24 * HOUR_MS)
    assert (found.warn, found.running_out) == ([], [])
