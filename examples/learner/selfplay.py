"""Self-play games, and the training data that they produce."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Self

import numpy as np

from .game import Boards, Flags, Moves, Numbers, Rules
from .search import Judge, look_ahead

AT_ONCE = 256  # games per batch; larger batches are no more efficient
VARIED = 12  # opening moves that are sampled from the policy


@dataclass(frozen=True, slots=True)
class Lessons:
    """Training data: positions with their search results and the game's outcome."""

    boards: Boards
    policy: Numbers  # [position, move]: which moves the search preferred
    found: Numbers  # the search's value for the player to move
    ended: Numbers  # the game's outcome for the player to move

    def __len__(self) -> int:
        return len(self.boards)

    @property
    def games(self) -> int:
        """The number of games, counted by their empty boards."""
        return int((self.boards == 0).all(axis=1).sum())

    @classmethod
    def joined(cls, parts: list[Self]) -> Self:
        return cls(*(np.concatenate([getattr(part, field.name) for part in parts]) for field in fields(cls)))

    def save(self, file: Path) -> None:
        np.savez_compressed(file, **{field.name: getattr(self, field.name) for field in fields(self)})

    @classmethod
    def load(cls, file: Path) -> Self:
        """Raises OSError, or ValueError or KeyError if the file is not training data."""
        with file.open("rb") as stream, np.load(stream, allow_pickle=False) as saved:
            return cls(*(saved[field.name] for field in fields(cls)))


def play(
    rules: Rules,
    judge: Judge,
    games: int,
    *,
    simulations: int,
    rng: np.random.Generator,
    before_move: Callable[[], None] = lambda: None,
    on_ended: Callable[[int], None] = lambda games: None,
) -> Lessons:
    """Plays `games` complete games, deterministically for a given `rng`. `before_move` may raise to abort. `on_ended`
    receives the number of finished games."""
    numbers = np.arange(min(games, AT_ONCE))  # of the games that are being played
    boards = np.zeros((len(numbers), 2), np.uint64)
    moved = np.zeros(len(numbers), np.intp)
    begun = len(numbers)
    lengths, results = np.zeros(games, np.intp), np.zeros(games, np.float32)
    seen: list[tuple[Moves, Moves, Boards, Numbers, Numbers]] = []
    while len(numbers):
        before_move()
        found = look_ahead(rules, judge, boards, simulations, noise=rng)
        seen.append((numbers, moved, boards, found.policy, found.value))
        moves = np.where(moved < VARIED, _drawn(found.policy, rng), found.tries.argmax(axis=1))
        boards, worth = rules.play(boards, moves)
        moved = moved + 1
        ended = ~np.isnan(worth)
        lengths[numbers[ended]], results[numbers[ended]] = moved[ended], worth[ended]
        boards, moved, numbers = boards[~ended], moved[~ended], numbers[~ended]
        on_ended(begun - len(numbers))
        fresh = min(int(ended.sum()), games - begun)
        if fresh:
            boards = np.concatenate([boards, np.zeros((fresh, 2), np.uint64)])
            moved = np.concatenate([moved, np.zeros(fresh, np.intp)])
            numbers = np.concatenate([numbers, np.arange(begun, begun + fresh)])
            begun += fresh
    games_of, moved_of, boards_of, policies, values = (np.concatenate(parts) for parts in zip(*seen, strict=True))
    # The result is for the player who would move next, so it is negated for the opponent's positions.
    same_side: Flags = (lengths[games_of] - moved_of) % 2 == 0
    return Lessons(boards_of, policies, values, np.where(same_side, results[games_of], -results[games_of]))


def _drawn(policy: Numbers, rng: np.random.Generator) -> Moves:
    """Samples one move per board from `policy`."""
    sums = policy.cumsum(axis=1)
    moves: Moves = (sums <= rng.random((len(policy), 1)) * sums[:, -1:]).sum(axis=1)
    return moves
