"""The interface that a game implements, and the list of games.

The rules operate on batches of boards, since a NumPy call costs the same for one board as for a hundred. A board is two
64-bit integers with one bit per cell: the stones of the player to move, then those of the opponent. The search and the
network therefore always see a position from the side of the player to move.
"""

from __future__ import annotations

from importlib import import_module
from typing import Protocol, cast

import numpy as np
from numpy.typing import NDArray

from .errors import ExampleError

Boards = NDArray[np.uint64]  # [board, 2]
Moves = NDArray[np.intp]
Numbers = NDArray[np.float32]
Flags = NDArray[np.bool_]

GAMES = ("connect_four", "hex5")
"""Each is a module of this package, with its rules as `RULES`."""


class Rules(Protocol):
    """A game of two players who move in turn, without chance, and with at most 64 cells."""

    moves: int
    """The number of possible moves, which are numbered from 0."""
    inputs: int
    """The number of network inputs per board."""

    def legal(self, boards: Boards) -> Flags:
        """[board, move]: whether the move is legal. An empty board is two zeros."""

    def play(self, boards: Boards, moves: Moves) -> tuple[Boards, Numbers]:
        """Returns the boards after one move each, and their values for the next player: 1, 0 or -1 if the game is over,
        otherwise NaN."""

    def describe(self, boards: Boards) -> Numbers:
        """[board, input]: the network's inputs."""

    def mirrored(self, boards: Boards, policy: Numbers) -> tuple[Boards, Numbers]:
        """Returns the mirrored positions with their mirrored `policy` (one number per move). A game without symmetry
        returns its arguments."""


def load_rules(name: str) -> Rules:
    """The rules of one of `GAMES`. Raises ExampleError."""
    if name not in GAMES:
        raise ExampleError(f"--game: there is no game {name!r}; choose from {', '.join(GAMES)}")
    return cast(Rules, import_module(f"{__package__}.{name}").RULES)


def bits(numbers: NDArray[np.uint64], cells: NDArray[np.intp]) -> Numbers:
    """These cells of each number, as 0.0 and 1.0: [board, layer] becomes [board, layer * cell]."""
    count, layers = numbers.shape
    little = numbers.astype("<u8").view(np.uint8).reshape(count, layers, 8)
    all_bits = np.unpackbits(little, axis=2, bitorder="little")
    # `all_bits[:, :, cells]` would give a transposed memory layout, and take seven times as long.
    return all_bits.take(cells, axis=2).reshape(count, layers * len(cells)).astype(np.float32)
