"""Writes `positions/GAME.txt`: positions from an untrained network's games in which some moves are worse."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np

from ..game import Boards, Rules, load_rules
from ..judging import POSITIONS
from ..network import Network
from ..search import look_ahead

SOURCES = Path(__file__).parent
MOVED = {"connect_four": range(12, 35), "hex5": range(2, 17)}  # move numbers; earlier positions are slow to solve
COUNT = 500
SIMULATIONS = 32
GAMES = 64  # at a time


class Solver:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def values(self, board: Boards) -> list[int | None]:
        """Each move's value for the player who makes it: 1, 0 or -1, or None if it is illegal."""
        assert self._process.stdin is not None and self._process.stdout is not None
        print(*board, file=self._process.stdin, flush=True)
        return [None if word == "x" else int(word) for word in self._process.stdout.readline().split()]


@contextmanager
def solver(game: str) -> Iterator[Solver]:
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder, game)
        subprocess.run(["cc", "-O3", "-o", program, SOURCES / f"{game}.c"], check=True)
        with subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            yield Solver(process)


def positions(rules: Rules, moved: range, rng: np.random.Generator) -> Iterator[tuple[list[int], Boards]]:
    """Yields one position per game, with the moves that led to it, indefinitely."""
    network = Network(rules.inputs, rules.moves)
    while True:
        wanted = rng.choice(moved, size=GAMES)
        boards, games = np.zeros((GAMES, 2), np.uint64), np.arange(GAMES)
        moves: list[list[int]] = [[] for _ in games]
        for number in range(max(moved) + 1):
            yield from (
                (moves[game], board) for game, board in zip(games, boards, strict=True) if wanted[game] == number
            )
            goes_on = wanted[games] > number
            boards, games = boards[goes_on], games[goes_on]
            if not len(games):
                break
            policy = look_ahead(rules, network, boards, SIMULATIONS, noise=rng).policy
            chosen = np.array([rng.choice(rules.moves, p=shares / shares.sum()) for shares in policy.astype(float)])
            boards, worth = rules.play(boards, chosen)
            for game, move in zip(games, chosen, strict=True):
                moves[game].append(int(move))
            boards, games = boards[np.isnan(worth)], games[np.isnan(worth)]


def main(game: str) -> None:
    found: dict[str, None] = {}
    with solver(game) as solves:
        for moves, board in positions(load_rules(game), MOVED[game], np.random.default_rng(1)):
            values = solves.values(board)
            legal = {value for value in values if value is not None}
            if len(legal) > 1:
                right = [move for move, value in enumerate(values) if value == max(legal)]
                found[f"{' '.join(map(str, moves))} : {' '.join(map(str, right))}"] = None
                print(f"\r{len(found)} of {COUNT}", end="", file=sys.stderr)
            if len(found) == COUNT:
                break
    heading = "# The moves from the empty board, then those that give nothing away. Made by examples.learner.solver.\n"
    (POSITIONS / f"{game}.txt").write_text(heading + "\n".join(sorted(found)) + "\n", encoding="utf-8")


if __name__ == "__main__":
    if sys.argv[1:] not in [[game] for game in MOVED]:
        sys.exit(f"usage: python -m examples.learner.solver {' | '.join(MOVED)}")
    main(sys.argv[1])
