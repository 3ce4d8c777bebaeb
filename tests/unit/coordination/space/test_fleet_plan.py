"""Which results the space plan deletes, what it forecasts, and whose jobs are held."""

from __future__ import annotations

import pytest

from coordination.queue.tables.kept_jobs import FinishedJob
from coordination.space import fleet_plan, holds
from coordination.space.amounts import UNLIMITED, Space, StoreSpace, store_space, total
from coordination.space.fleet_plan import JobResultTrees, NamedVersion, TreeOnNodes, plan
from coordination.space.forecast import DAY_MS, usable

HOUR_MS = DAY_MS // 24
SIZE = Space(1_000, 10)
WEEK = 7 * 24


def result(number, at_ms, keep=None, *, is_fetched=False, **fields):
    job = FinishedJob(at_ms, number, f"job{number}", True, False, is_fetched, None)
    return JobResultTrees(job, [TreeOnNodes(job.id, SIZE, ("a", "b"))], keep, **fields)


def stores(stored, capacity):
    return dict.fromkeys("ab", store_space(stored, capacity - stored))


def test_only_fetched_results_are_deleted_and_the_oldest_first():
    results = [result(1, 1), result(2, 3, is_fetched=True), result(3, 2, is_fetched=True)]
    found = plan(stores(SIZE * 100, SIZE * 100), results, [], copies=2, now_ms=DAY_MS)
    assert [deletion.job for deletion in found.delete] == ["job3", "job2"]


@pytest.mark.parametrize(
    ("keep", "is_fetched", "is_alerted"),
    [(None, False, True), (500, False, True), (50, False, False), (None, True, False)],
)
def test_results_are_forecast_unless_they_are_fetched_or_their_keep_fits(keep, is_fetched, is_alerted):
    results = [result(number, number * 2_000, keep, is_fetched=is_fetched) for number in range(10)]
    found = plan(stores(SIZE * 10, SIZE * 100), results, [], copies=2, now_ms=20_000)
    assert [round(forecast.days * 86_400) for forecast in found.running_out] == [180] * is_alerted


@pytest.mark.parametrize(
    "capacity", [Space(SIZE.bytes * 100, UNLIMITED), Space(UNLIMITED, SIZE.inodes * 100)], ids=["bytes", "inodes"]
)
@pytest.mark.parametrize(
    ("stored", "held"), [(90, []), (91, ["ann"]), (95, ["ann"]), (96, ["ann", "bob"]), (100, ["ann", "bob", "cy"])]
)
def test_larger_accounts_are_held_first(capacity, stored, held):
    owners = ["cy"] + ["bob"] * 15 + ["ann"] * 20 + ["fleet"] * 50
    results = [result(n, n, 50 if owner == "fleet" else None, account=owner) for n, owner in enumerate(owners)]
    assert list(holds.choose(stores(SIZE * stored, capacity).values(), results, copies=2)) == held


@pytest.mark.parametrize(("stored", "fetched", "held"), [(80, 0, []), (81, 0, ["ann"]), (85, 5, [])])
def test_hold_starts_earlier_beside_work_with_keep(stored, fetched, held):
    results = [result(n, n, is_fetched=n < fetched, account="ann") for n in range(stored)]
    assert list(holds.choose(stores(SIZE * stored, SIZE * 100).values(), results, copies=2, has_keep=True)) == held


def test_user_with_few_results_is_not_held_when_other_files_fill_the_disks():
    assert holds.choose(stores(SIZE * 95, SIZE * 100).values(), [result(1, 1, account="ann")], copies=2) == {}


@pytest.mark.parametrize("with_room", [0, 1])
def test_nobody_is_held_for_disks_that_deleting_all_results_would_leave_full(with_room):
    full, free = store_space(SIZE, SIZE * -50), store_space(SIZE, SIZE * 50)
    space = [full] * (3 - with_room) + [free] * with_room
    assert holds.choose(space, [result(1, 1, account="ann")], copies=2) == {}


def test_nobody_is_held_while_enough_nodes_have_room():
    space = [*stores(SIZE * 100, SIZE * 100).values(), *stores(SIZE * 8, SIZE * 10).values()]
    assert holds.choose(space, [result(n, n, account="ann") for n in range(100)], copies=2) == {}


def test_a_few_large_results_are_not_a_trend():
    results = [result(number, number) for number in range(3)]
    found = plan(stores(SIZE * 3, SIZE * 20), results, [], copies=2, now_ms=1_000)
    assert found.running_out == []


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
    assert plan(space, results, [], copies=2, now_ms=1_000) == ([], [], [])


def test_one_large_disk_cannot_hold_both_copies():
    assert usable([1_000, 10, 20], 2) == 60
    assert usable([30, 10, 20, -5], 2) == 60


@pytest.mark.parametrize("share", [0.2, 0.6])
def test_one_large_upload_is_not_growth(share):
    dataset = TreeOnNodes("dataset", SIZE * 100 * share, ("a", "b"))
    found = plan(
        stores(dataset.size + SIZE, SIZE * 100), [result(1, 0)], [NamedVersion(0, dataset)], copies=2, now_ms=HOUR_MS
    )
    assert found.running_out == []


def test_results_from_a_clock_that_was_ahead_are_not_a_burst():
    results = [result(hour, hour * HOUR_MS) for hour in range(48)]
    found = plan(stores(SIZE * 48, SIZE * 2 * WEEK), results, [], copies=2, now_ms=24 * HOUR_MS)
    assert found.running_out == []
