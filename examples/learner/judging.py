"""Measures a network's strength on solved positions, and in matches against another network.

Only the first measure is absolute: ratings between versions can rise without any real improvement, but the share of
optimal moves cannot. `solver` generated the positions in `positions/`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np

from .elo import expected_score
from .game import Boards, Flags, Rules
from .search import Judge, look_ahead

OPENING = 4  # random opening moves, without which all games of a match would be identical
POSITIONS = Path(__file__).with_name("positions")
CLEARLY = 50.0  # the Elo gain for which a network should be promoted
DOUBT = 0.05  # the maximum probability of a wrong promotion, and of a wrong rejection
PAIRS_A_TURN, MOST_TURNS = 20, 10  # of a gauntlet


@dataclass(frozen=True, slots=True)
class Positions:
    boards: Boards
    right: Flags  # [position, move]: whether the move preserves the game's value


class Score(NamedTuple):
    wins: int
    draws: int
    losses: int

    @property
    def points(self) -> float:
        return self.wins + self.draws / 2

    def __add__(self, other: object) -> Score:  # type: ignore[override]
        assert isinstance(other, Score)
        return Score(self.wins + other.wins, self.draws + other.draws, self.losses + other.losses)


def load_positions(rules: Rules, game: str) -> Positions | None:
    """Returns the game's solved positions, or None. Each line of the file has the moves that lead to a position, a
    colon, and the optimal moves. A # starts a comment."""
    file = POSITIONS / f"{game}.txt"
    if not file.exists():
        return None
    text = file.read_text(encoding="utf-8")
    lines = [words.split(":") for line in text.splitlines() if (words := line.partition("#")[0]).strip()]
    boards, right = np.zeros((len(lines), 2), np.uint64), np.zeros((len(lines), rules.moves), np.bool_)
    for moves, (_, best) in zip(right, lines, strict=True):
        moves[[int(move) for move in best.split()]] = True
    # All positions at once, move by move.
    before = [([int(move) for move in played.split()], at) for at, (played, _) in enumerate(lines)]
    for number in range(max(len(moves) for moves, _ in before)):
        going = [(moves[number], at) for moves, at in before if len(moves) > number]
        played, places = (np.array(column) for column in zip(*going, strict=True))
        boards[places], _worth = rules.play(boards[places], played)
    return Positions(boards, right)


def accuracy(rules: Rules, judge: Judge, positions: Positions) -> float:
    """The share of positions in which the network's top move, without search, is optimal."""
    choice, _value = judge.evaluate(rules.describe(positions.boards), rules.legal(positions.boards))
    return float(positions.right[np.arange(len(choice)), choice.argmax(axis=1)].mean())


def measured_accuracy(rules: Rules, game: str, judge: Judge) -> float | None:
    """The rounded `accuracy` on the game's solved positions, or None if it has none."""
    positions = load_positions(rules, game)
    return None if positions is None else round(accuracy(rules, judge, positions), 4)


def match(
    rules: Rules, first: Judge, second: Judge, pairs: int, *, simulations: int, rng: np.random.Generator
) -> Score:
    """Plays two games from each of `pairs` openings, one from each side. Returns the score of `first`."""
    boards = np.zeros((pairs, 2), np.uint64)
    for _ in range(OPENING):
        lots = rng.random((pairs, rules.moves)) * rules.legal(boards)
        boards, _worth = rules.play(boards, lots.argmax(axis=1))
    boards = np.concatenate([boards, boards])
    firsts_turn = np.arange(2 * pairs) < pairs
    wins = draws = losses = 0
    while len(boards):
        moves = np.empty(len(boards), np.intp)
        for judge, turn in ((first, firsts_turn), (second, ~firsts_turn)):
            if turn.any():
                moves[turn] = look_ahead(rules, judge, boards[turn], simulations).tries.argmax(axis=1)
        boards, worth = rules.play(boards, moves)
        firsts_turn = ~firsts_turn
        for_first = np.where(firsts_turn, worth, -worth)
        wins += int((for_first == 1).sum())
        draws += int((for_first == 0).sum())
        losses += int((for_first == -1).sum())
        goes_on = np.isnan(worth)
        boards, firsts_turn = boards[goes_on], firsts_turn[goes_on]
    return Score(wins, draws, losses)


def sample_game(rules: Rules, first: Judge, second: Judge, *, simulations: int) -> list[int]:
    """The moves of one game from the empty board, in which `first` moves first."""
    boards, moves = np.zeros((1, 2), np.uint64), list[int]()
    while True:
        judge = second if len(moves) % 2 else first
        move = look_ahead(rules, judge, boards, simulations).tries.argmax(axis=1)
        moves.append(int(move[0]))
        boards, worth = rules.play(boards, move)
        if not np.isnan(worth[0]):
            return moves


def gauntlet(
    rules: Rules, new: Judge, best: Judge, *, simulations: int, rng: np.random.Generator
) -> tuple[bool, Score]:
    """Returns whether `new` should replace `best`, and the score. After each batch of games, Wald's sequential test
    (with the observed variance) compares "better by `CLEARLY`" with "equal", and stops the match once it can decide. If
    the test stays undecided, `best` is kept."""
    score = Score(0, 0, 0)
    for _ in range(MOST_TURNS):
        score += match(rules, new, best, PAIRS_A_TURN, simulations=simulations, rng=rng)
        odds = _log_odds(score)
        if abs(odds) >= math.log((1 - DOUBT) / DOUBT):
            return odds > 0, score
    return False, score


def _log_odds(score: Score) -> float:
    games = sum(score) + 1  # adds one draw, because a clean sweep has no variance
    mean = (score.points + 0.5) / games
    variance = (score.wins + (score.draws + 1) / 4) / games - mean**2
    equal, better = 0.5, expected_score(CLEARLY)
    return games * (better - equal) * (mean - (equal + better) / 2) / variance
