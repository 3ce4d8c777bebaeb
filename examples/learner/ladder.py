"""Elo ratings that are comparable over time.

The *ladder* is a folder of earlier networks, its *rungs*, each named by its rating. The untrained network has 0. A new
network is rated by its games against the rungs, whose own ratings never change. Unlike a sum of the gains at each
promotion, this rating does not rise when a network is promoted by luck.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from .elo import PRIOR_GAMES, expected_score
from .models import Model

RUNG_DISTANCE = 100  # the Elo by which a network must exceed the highest rung to become one
MAX_RUNGS = 5  # the lower ones lose nearly every game, which says nothing
MAX_DIFFERENCE = 4_000  # between a rating and the rungs


def rungs(folder: Path) -> dict[int, Path]:
    """The networks by rating, the lowest first."""
    return dict(sorted((int(file.stem.removeprefix("elo-")), file) for file in folder.glob("elo-*.npz")))


def add(folder: Path, network: Model, *, elo: int) -> None:
    """Makes the network a rung if it is clearly above the others, and deletes the rungs that are no longer needed."""
    if all(elo >= rung + RUNG_DISTANCE for rung in rungs(folder)):
        network.save(folder / f"elo-{elo}.npz", only_to_play=True)
    for file in list(rungs(folder).values())[:-MAX_RUNGS]:
        file.unlink()


def rating(win_rates: Mapping[int, float], games: int) -> int:
    """The most likely rating of a network with these win rates, in `games` games against each of these ratings. That is
    the rating at which it expects the points that it took. An imaginary draw keeps it finite after a clean sweep."""
    taken = sum((rate * games + PRIOR_GAMES / 2) / (games + PRIOR_GAMES) for rate in win_rates.values())
    candidates = range(min(win_rates) - MAX_DIFFERENCE, max(win_rates) + MAX_DIFFERENCE)
    return min(candidates, key=lambda elo: abs(sum(expected_score(elo - rung) for rung in win_rates) - taken))
