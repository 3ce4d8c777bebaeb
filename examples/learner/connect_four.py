"""Connect Four: seven columns of six cells, and four in a row win.

Column c uses bits 7c to 7c + 5, from the bottom. Bit 7c + 6 stays empty, so that no line wraps into the next column. A
move is a column number.
"""

from __future__ import annotations

import numpy as np

from .game import Boards, Flags, Moves, Numbers, bits

COLUMNS, ROWS = 7, 6
STEP = ROWS + 1
CELLS = np.array([STEP * column + row for column in range(COLUMNS) for row in range(ROWS)])
BOTTOM = np.array([1 << STEP * column for column in range(COLUMNS)], np.uint64)
TOP = BOTTOM << np.uint64(ROWS - 1)
BOARD = np.bitwise_or.reduce(np.uint64(1) << CELLS.astype(np.uint64))
COLUMN = np.uint64((1 << ROWS) - 1)
LINES = tuple(map(np.uint64, (1, STEP - 1, STEP, STEP + 1)))  # bit shifts: vertical, horizontal and both diagonals


class ConnectFour:
    moves = COLUMNS
    inputs = 4 * len(CELLS)

    def legal(self, boards: Boards) -> Flags:
        legal: Flags = ((boards[:, 0] | boards[:, 1])[:, None] & TOP) == 0
        return legal

    def play(self, boards: Boards, moves: Moves) -> tuple[Boards, Numbers]:
        taken = boards[:, 0] | boards[:, 1]
        bottom = BOTTOM[moves]
        stone = (taken + bottom) & (bottom * COLUMN) & ~taken  # adding carries through the stones to the free cell
        mine = boards[:, 0] | stone
        worth = np.full(len(boards), np.nan, np.float32)
        worth[taken | stone == BOARD] = 0
        worth[_has_four(mine)] = -1
        return np.stack([boards[:, 1], mine], axis=1), worth

    def describe(self, boards: Boards) -> Numbers:
        """The stones of each player, and the cells that would give each of them four."""
        mine, other = boards[:, 0], boards[:, 1]
        free = BOARD & ~(mine | other)
        return bits(np.stack([mine, other, _fourth(mine) & free, _fourth(other) & free], axis=1), CELLS)

    def mirrored(self, boards: Boards, policy: Numbers) -> tuple[Boards, Numbers]:
        turned = np.zeros_like(boards)
        for column in range(COLUMNS):
            stones = boards >> np.uint64(STEP * column) & COLUMN
            turned |= stones << np.uint64(STEP * (COLUMNS - 1 - column))
        return turned, policy[:, ::-1]


def _has_four(stones: Boards) -> Flags:
    found = np.zeros_like(stones)
    for step in LINES:
        pairs = stones & stones >> step
        found |= pairs & pairs >> step + step
    has: Flags = found != 0
    return has


def _fourth(stones: Boards) -> Boards:
    """The cells, taken or not, that make four with three of these stones."""
    found = np.zeros_like(stones)
    for step in LINES:
        two, three = step + step, step + step + step
        before = stones << step & stones << two  # the two cells before this one
        after = stones >> step & stones >> two
        found |= before & (stones << three | stones >> step) | after & (stones >> three | stones << step)
    return found


RULES = ConnectFour()
