"""Fair shares: current and recent usage, by group and by kind."""

from __future__ import annotations

import pytest

from coordination.scheduling.fair_share import FLOOR, FairShares

HOUR = 3_600_000


@pytest.fixture
def shares() -> FairShares:
    return FairShares({"heavy": 2.0}, {"cheap": 0.5}, half_life_ms=HOUR)


def test_current_usage_counts_immediately(shares: FairShares) -> None:
    shares.add("a", "k", 0.25, 0)
    assert shares.of_group("a", 0) == 0.25
    shares.add("a", "k", -0.25, 0)
    assert shares.of_group("a", 0) == 0


def test_past_usage_halves_every_half_life(shares: FairShares) -> None:
    shares.add("a", "k", 1.0, 0)
    assert shares.of_group("a", HOUR) == pytest.approx(1.5), "current usage plus half of the long-term value"
    shares.add("a", "k", -1.0, HOUR)
    assert shares.of_group("a", HOUR) == pytest.approx(0.5)
    assert shares.of_group("a", 2 * HOUR) == pytest.approx(0.25)
    assert shares.of_group("a", 3 * HOUR) == pytest.approx(0.125)


def test_decay_does_not_depend_on_how_often_it_is_read() -> None:
    seldom, often = FairShares(half_life_ms=HOUR), FairShares(half_life_ms=HOUR)
    for shares in (seldom, often):
        shares.add("a", "k", 0.5, 0)
    for minute in range(60):
        often.of_group("a", minute * 60_000)
    assert often.of_group("a", HOUR) == pytest.approx(seldom.of_group("a", HOUR))


def test_usage_is_divided_by_the_weight(shares: FairShares) -> None:
    shares.add("heavy", "k", 0.5, 0)
    shares.add("light", "k", 0.5, 0)
    assert shares.of_group("heavy", 0) == shares.of_group("light", 0) / 2


def test_own_usage_can_be_excluded(shares: FairShares) -> None:
    shares.add("a", "k", 0.25, 0)
    shares.add("a", "k", 0.5, 0)
    assert shares.of_group("a", 0, 0.25) == 0.5


def test_kinds_below_their_floor_are_listed(shares: FairShares) -> None:
    shares.add("a", "cheap", 0.4, 0)
    shares.add("a", "dear", 0.57, 0)
    shares.add("b", "seldom", 0.03, 0)
    assert shares.kinds_below_floor({"cheap", "dear", "new"}, 0) == {"cheap", "seldom", "new"}
    assert FLOOR == 0.05


def test_no_kind_is_below_its_floor_without_any_usage(shares: FairShares) -> None:
    assert shares.kinds_below_floor({"cheap", "dear"}, 0) == set()


def test_part_of_a_group_is_its_fraction_of_the_total_usage(shares: FairShares) -> None:
    assert shares.part_of("a", 0) is None
    shares.add("a", "k", 0.6, 0)
    shares.add("b", "k", 0.2, 0)
    assert [shares.part_of(group, 0) for group in "ab"] == pytest.approx([0.75, 0.25])


def test_long_idle_groups_are_forgotten(shares: FairShares) -> None:
    shares.add("gone", "k", 0.5, 0)
    shares.add("gone", "k", -0.5, HOUR)
    shares.add("here", "k", 0.5, 0)
    shares.forget_idle(2 * HOUR)
    assert shares.of_group("gone", 2 * HOUR) > 0
    shares.forget_idle(40 * HOUR)
    assert shares.of_group("gone", 40 * HOUR) == 0 < shares.of_group("here", 40 * HOUR)


def test_usage_is_never_negative(shares: FairShares) -> None:
    """If the cluster size changes while a job runs, its share at the end differs from its share at the start."""
    shares.add("a", "k", 0.1, 0)
    shares.add("a", "k", -0.2, 0)
    assert shares.of_group("a", 0) == 0
