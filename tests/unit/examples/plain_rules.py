"""The rules of the example's games on sets of cells, as an independent check of the learner's bit boards."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, replace

Cell = tuple[int, int]  # row, column
HEX_NEIGHBOURS = ((0, 1), (0, -1), (1, 0), (1, -1), (-1, 0), (-1, 1))


@dataclass(frozen=True)
class Position(ABC):
    played: tuple[Cell, ...] = ()

    @abstractmethod
    def moves(self) -> dict[int, Cell]:
        """The cell that each legal move fills."""

    @abstractmethod
    def wins(self, stones: set[Cell]) -> bool:
        """Whether these stones of the player who has just moved win the game."""

    def after(self, move: int) -> Position:
        return replace(self, played=(*self.played, self.moves()[move]))

    @property
    def result(self) -> int | None:
        """1 if the player who has just moved has won, 0 for a draw, and None while the game continues."""
        if self.wins(set(self.played[::-2])):
            return 1
        return None if self.moves() else 0


class ConnectFour(Position):
    def moves(self) -> dict[int, Cell]:
        heights = [sum(cell[1] == column for cell in self.played) for column in range(7)]
        return {column: (height, column) for column, height in enumerate(heights) if height < 6}

    def wins(self, stones: set[Cell]) -> bool:
        return any(
            all((row + n * up, column + n * right) in stones for n in range(4))
            for row, column in stones
            for up, right in ((0, 1), (1, 0), (1, 1), (1, -1))
        )


class Hex(Position):
    """The first player connects the outer rows, and the second player the outer columns."""

    def moves(self) -> dict[int, Cell]:
        return {move: divmod(move, 5) for move in range(25) if divmod(move, 5) not in self.played}

    def wins(self, stones: set[Cell]) -> bool:
        axis = 1 - len(self.played) % 2
        reached = [cell for cell in stones if cell[axis] == 0]
        for row, column in reached:
            near = {(row + down, column + right) for down, right in HEX_NEIGHBOURS}
            reached.extend(near.intersection(stones).difference(reached))
        return any(cell[axis] == 4 for cell in reached)


EMPTY_BOARDS: dict[str, Position] = {"connect_four": ConnectFour(), "hex5": Hex()}
