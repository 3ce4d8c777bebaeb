"""The statistics of playing strength, against published figures and synthetic results."""

from __future__ import annotations

import math
from itertools import combinations

import pytest

from examples.learner.elo import elo_difference, expected_score, rate, wilson_interval


@pytest.mark.parametrize(
    ("points", "games", "low", "high"),
    [
        # The first four are Table I of Newcombe, "Two-sided confidence intervals for the single proportion" (1998).
        pytest.param(81, 263, 0.2553, 0.3662, id="newcombe-81-of-263"),
        pytest.param(15, 148, 0.0624, 0.1605, id="newcombe-15-of-148"),
        pytest.param(0, 20, 0.0, 0.1611, id="newcombe-0-of-20"),
        pytest.param(1, 29, 0.0061, 0.1718, id="newcombe-1-of-29"),
        pytest.param(5, 10, 0.2366, 0.7634, id="half-of-ten"),
        pytest.param(0, 0, 0.0, 1.0, id="nothing-known"),
    ],
)
def test_wilson_interval_gives_the_published_figures(points: float, games: int, low: float, high: float) -> None:
    assert wilson_interval(points, games) == (pytest.approx(low, abs=5e-5), pytest.approx(high, abs=5e-5))


def test_elo_scale_is_ten_to_one_at_400_points() -> None:
    assert expected_score(400) == pytest.approx(10 / 11)
    assert expected_score(0) == 0.5


def test_elo_difference_of_a_clean_sweep_is_finite_and_of_an_even_match_is_zero() -> None:
    estimate, low, high = elo_difference(20, 20)
    assert 0 < low < estimate < high < math.inf
    assert elo_difference(10, 20)[0] == pytest.approx(0)


def test_ratings_recover_known_strengths() -> None:
    """With expected scores instead of sampled ones, the maximum-likelihood estimate equals the true rating."""
    truth = {"a": 1720.0, "b": 1540.0, "c": 1490.0, "d": 1250.0}
    points = {}
    for a, b in combinations(truth, 2):
        score = expected_score(truth[a] - truth[b])
        points[a, b], points[b, a] = 200 * score, 200 * (1 - score)
    ratings = rate(list(truth), points, prior_games=0)
    assert {name: rating.elo for name, rating in ratings.items()} == pytest.approx(truth, abs=0.01)


def test_error_of_two_equal_players_is_the_textbook_one() -> None:
    """n games at 50 %: the difference has a standard error of (400 / ln 10) · 2 / √n; each rating has half of it."""
    ratings = rate(["a", "b"], {("a", "b"): 50.0, ("b", "a"): 50.0}, prior_games=0)
    assert ratings["a"].error == pytest.approx(1.96 * 400 / math.log(10) * 2 / math.sqrt(100) / 2, rel=1e-4)


def test_a_player_who_lost_everything_still_has_a_rating() -> None:
    ratings = rate(["a", "b", "c"], {("a", "b"): 4.0, ("b", "a"): 0.0, ("a", "c"): 4.0, ("b", "c"): 4.0})
    assert ratings["a"].elo > ratings["b"].elo > ratings["c"].elo > 0
    assert sum(rating.elo for rating in ratings.values()) / 3 == pytest.approx(1500)
