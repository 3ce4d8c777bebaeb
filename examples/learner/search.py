"""Batched Monte Carlo tree search guided by a network (PUCT).

Each simulation descends every game's tree to a new position, and the network evaluates all new positions in one call.
Batching makes NumPy fast enough: a step costs about the same for one game as for hundreds. The selection rule is that
of AlphaZero (Silver et al., "A general reinforcement learning algorithm that masters chess, shogi, and Go through
self-play", Science 362, 2018).
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

import numpy as np

from .game import Boards, Flags, Moves, Numbers, Rules

CURIOSITY = np.float32(1.5)  # the exploration constant
NOISE, SPREAD = 0.25, 1.0  # weight and concentration of the Dirichlet noise at the root, in self-play
IMPOSSIBLE = np.float32(-np.inf)


class Judge(Protocol):
    """The network interface that the search uses."""

    def evaluate(self, inputs: Numbers, legal: Flags) -> tuple[Numbers, Numbers]: ...


class Found(NamedTuple):
    tries: Numbers  # [board, move]: visit counts, highest for the best move
    value: Numbers  # [board]: the value for the player to move

    @property
    def policy(self) -> Numbers:
        """[board, move]: the normalised visit counts."""
        shares: Numbers = self.tries / self.tries.sum(axis=1, keepdims=True)
        return shares


def look_ahead(
    rules: Rules, judge: Judge, boards: Boards, simulations: int, *, noise: np.random.Generator | None = None
) -> Found:
    """Runs `simulations` simulations on each board. No board may be a finished game."""
    trees = _Trees(rules, judge, boards, simulations)
    if noise is not None:
        trees.add_noise(noise)
    for _ in range(simulations):
        trees.simulate()
    return trees.found()


class _Trees:
    """One tree per board, stored in shared arrays. A node is a position, and its row holds its moves' statistics."""

    def __init__(self, rules: Rules, judge: Judge, boards: Boards, simulations: int) -> None:
        count, nodes = len(boards), len(boards) * (simulations + 1)
        self._rules, self._judge = rules, judge
        self._boards = np.zeros((nodes, 2), np.uint64)
        self._worth = np.zeros(nodes, np.float32)  # the value of a terminal position, otherwise NaN
        self._prior = np.zeros((nodes, rules.moves), np.float32)
        self._barred = np.zeros((nodes, rules.moves), np.float32)  # 0, or IMPOSSIBLE
        self._tries = np.zeros((nodes, rules.moves), np.float32)
        self._total = np.zeros((nodes, rules.moves), np.float32)  # the sum of the values backed up through each move
        self._next = np.full((nodes, rules.moves), -1, np.intp)  # the child node for each move
        self._roots = np.arange(count)
        self._made = count
        self._add(self._roots, boards, np.full(count, np.nan, np.float32))

    def _add(self, nodes: Moves, boards: Boards, worth: Numbers) -> Numbers:
        """Adds new positions, and returns their values for the player to move."""
        self._boards[nodes], self._worth[nodes] = boards, worth
        goes_on = np.isnan(worth)
        nodes, boards = nodes[goes_on], boards[goes_on]
        if len(nodes):
            legal = self._rules.legal(boards)
            self._barred[nodes] = np.where(legal, np.float32(0), IMPOSSIBLE)
            self._prior[nodes], worth[goes_on] = self._judge.evaluate(self._rules.describe(boards), legal)
        return worth

    def add_noise(self, rng: np.random.Generator) -> None:
        """Adds Dirichlet noise, so that games differ and moves with a low prior are explored."""
        legal = self._barred[self._roots] == 0
        noise = rng.gamma(SPREAD, size=legal.shape).astype(np.float32) * legal
        noise /= noise.sum(axis=1, keepdims=True)
        self._prior[self._roots] += np.float32(NOISE) * (noise - self._prior[self._roots])

    def simulate(self) -> None:
        """Descends all trees, expands the new positions and backs up their values."""
        games, nodes = np.arange(len(self._roots)), self._roots
        values = np.empty(len(games), np.float32)
        path: list[tuple[Moves, Moves, Moves]] = []  # per depth: the games still descending, their nodes and moves
        new: list[tuple[Moves, Moves, Moves]] = []
        while len(games):
            moves = self._choose(nodes)
            path.append((games, nodes, moves))
            behind = self._next[nodes, moves]
            unknown = behind < 0
            new.append((games[unknown], nodes[unknown], moves[unknown]))
            games, nodes = games[~unknown], behind[~unknown]
            worth = self._worth[nodes]
            goes_on = np.isnan(worth)
            values[games[~goes_on]] = worth[~goes_on]
            games, nodes = games[goes_on], nodes[goes_on]
        games, nodes, moves = (np.concatenate(parts) for parts in zip(*new, strict=True))
        if len(games):
            fresh = np.arange(self._made, self._made + len(games))
            self._made += len(games)
            self._next[nodes, moves] = fresh
            values[games] = self._add(fresh, *self._rules.play(self._boards[nodes], moves))
        for games, nodes, moves in reversed(path):
            values[games] *= -1  # the players alternate
            self._tries[nodes, moves] += 1
            self._total[nodes, moves] += values[games]

    def _choose(self, nodes: Moves) -> Moves:
        tries = self._tries[nodes]
        values = self._total[nodes] / np.maximum(tries, 1)
        eager = CURIOSITY * np.sqrt(tries.sum(axis=1, keepdims=True) + 1)
        moves: Moves = (values + self._prior[nodes] * eager / (tries + 1) + self._barred[nodes]).argmax(axis=1)
        return moves

    def found(self) -> Found:
        tries, total = self._tries[self._roots], self._total[self._roots]
        return Found(tries, total.sum(axis=1) / tries.sum(axis=1))
