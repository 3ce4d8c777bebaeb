"""Hex on a 5x5 board: the player to move must connect the first row to the last through adjacent cells.

Cell (row, column) is bit 5 * row + column, and a move is a cell. A cell touches its neighbours in the row, two below
(its column and the previous one) and two above (its column and the next one). The opponent connects columns, so the
board is transposed after each move, and both players connect rows.
"""

from __future__ import annotations

import numpy as np

from .game import Boards, Flags, Moves, Numbers, bits

SIZE = 5
CELLS = np.arange(SIZE * SIZE)
CELL = np.uint64(1) << CELLS.astype(np.uint64)
ROW = np.uint64((1 << SIZE) - 1)
STARTS = tuple(np.uint64(SIZE * row) for row in range(SIZE))  # the first bit of each row
LAST_ROW = ROW << STARTS[-1]
NOT_FIRST = ~np.bitwise_or.reduce(CELL[::SIZE])  # all but the first column
NOT_LAST = ~np.bitwise_or.reduce(CELL[SIZE - 1 :: SIZE])
ONE, BELOW, BELOW_LEFT = np.uint64(1), np.uint64(SIZE), np.uint64(SIZE - 1)


def _table(place: int) -> Boards:
    """Maps each bit pattern of a row to the same pattern in column `place`."""
    return np.array(
        [sum(1 << SIZE * cell + place for cell in range(SIZE) if row >> cell & 1) for row in range(1 << SIZE)],
        np.uint64,
    )


AS_COLUMN = [_table(place) for place in range(SIZE)]
BACKWARDS = np.array([int(f"{row:0{SIZE}b}"[::-1], 2) for row in range(1 << SIZE)], np.uint64)


class Hex5:
    moves = len(CELLS)
    inputs = 2 * len(CELLS)

    def legal(self, boards: Boards) -> Flags:
        legal: Flags = ((boards[:, 0] | boards[:, 1])[:, None] & CELL) == 0
        return legal

    def play(self, boards: Boards, moves: Moves) -> tuple[Boards, Numbers]:
        mine = boards[:, 0] | CELL[moves]
        worth = np.where(_joined(mine), np.float32(-1), np.float32(np.nan))
        return np.stack([_turned(boards[:, 1]), _turned(mine)], axis=1), worth

    def describe(self, boards: Boards) -> Numbers:
        return bits(boards, CELLS)

    def mirrored(self, boards: Boards, policy: Numbers) -> tuple[Boards, Numbers]:
        """Rotates the boards by 180 degrees."""
        turned = np.zeros_like(boards)
        for start, end in zip(STARTS, reversed(STARTS), strict=True):
            turned |= BACKWARDS[boards >> start & ROW] << end
        return turned, policy[:, ::-1]


def _turned(stones: Boards) -> Boards:
    """Transposes the boards."""
    turned = np.zeros_like(stones)
    for start, table in zip(STARTS, AS_COLUMN, strict=True):
        turned |= table[stones >> start & ROW]
    return turned


def _joined(stones: Boards) -> Flags:
    """Whether the stones connect the first row to the last."""
    reached = stones & ROW
    while True:
        right, left = reached & NOT_LAST, reached & NOT_FIRST  # cells with a neighbour on that side
        around = (
            right << ONE | left >> ONE | reached << BELOW | reached >> BELOW | left << BELOW_LEFT | right >> BELOW_LEFT
        )
        further = reached | around & stones
        if np.array_equal(further, reached):
            joined: Flags = reached & LAST_ROW != 0
            return joined
        reached = further


RULES = Hex5()
