"""The opening book: a readable table learned from self-play.

Each early position is identified by the moves that led to it. For each move from it, the book counts the games in which
the search chose that move and the points that they scored (1 for a win, 0.5 for a draw). Random opening moves are not
counted. A player with a small search budget therefore opens like one with the budget of the self-play games, and learns
little from games with a smaller budget than its own. This is a minimal form of expert iteration (Anthony, Tian & Barber
2017, "Thinking Fast and Slow with Deep Learning and Tree Search"), with a table instead of a network.

The book is rebuilt from the store's newest games, so it changes as games arrive. `model.json` is a snapshot of it.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .errors import ExampleError
from .games import GameRecord

FORMAT = 1
BOOK_PLIES = 8
"""The book's depth. Deeper positions rarely recur."""


@dataclass(slots=True)
class MoveCount:
    """`games` in which the search chose a move, and the `points` that its player got from them."""

    games: int = 0
    points: float = 0.0


@dataclass(slots=True, kw_only=True)
class Book:
    """`positions` maps space-separated moves -> next move -> count. `files` and `games` count the book's sources."""

    game: str
    files: int = 0
    games: int = 0
    positions: dict[str, dict[str, MoveCount]] = field(default_factory=dict)

    @classmethod
    def from_games(cls, game: str, records: Iterable[GameRecord], *, files: int = 0) -> Book:
        """Counts the searched moves among the first `BOOK_PLIES` of each record."""
        book = cls(game=game, files=files)
        for record in records:
            book._add(record)
        return book

    def _add(self, record: GameRecord) -> None:
        self.games += 1
        for ply in range(record.random_plies, min(BOOK_PLIES, len(record.moves))):
            counts = self.positions.setdefault(" ".join(record.moves[:ply]), {})
            count = counts.setdefault(record.moves[ply], MoveCount())
            count.games += 1
            count.points += (record.returns[ply % 2] + 1) / 2

    def choose(self, moves: Sequence[str]) -> str | None:
        """The move to make after `moves`, or None where no search has won anything from here.

        Points, not points per game: a move that the search preferred and won with often is well founded, while one
        lucky game has a perfect average. Even a single game counts, since a move that a longer search chose and won
        with is on average better than the one that a short search would choose now.
        """
        counts = self.positions.get(" ".join(moves), {})
        best = max(counts, key=lambda move: (counts[move].points, move), default=None)
        return best if best is not None and counts[best].points > 0 else None

    def summary(self) -> dict[str, int]:
        """The numbers of source files, games and positions, for `result.json`."""
        return {"files": self.files, "games": self.games, "positions": len(self.positions)}

    def to_json(self) -> dict[str, Any]:
        positions = {
            position: {move: [count.games, count.points] for move, count in sorted(counts.items())}
            for position, counts in sorted(self.positions.items())
        }
        return {"format": FORMAT, "game": self.game, "files": self.files, "games": self.games, "positions": positions}

    @classmethod
    def load(cls, path: Path, *, game: str) -> Book:
        """A book from a `model.json`. Raises `ExampleError` if it is not one, or is for another game."""
        try:
            book = cls._from_json(json.loads(path.read_text(encoding="utf-8")))
        except OSError as error:
            raise ExampleError(f"--newest: cannot read {path}: {error.strerror}") from error
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise ExampleError(f"--newest: {path} is not a model.json of format {FORMAT} ({error!r})") from error
        if book.game != game:
            raise ExampleError(f"--newest: {path} is a book of {book.game}, not of {game}")
        return book

    @classmethod
    def _from_json(cls, fields: Any) -> Book:
        if fields["format"] != FORMAT:
            raise ValueError(f"format {fields['format']!r}")
        positions = {
            str(position): {str(move): MoveCount(int(games), float(points)) for move, (games, points) in counts.items()}
            for position, counts in fields["positions"].items()
        }
        return cls(
            game=str(fields["game"]), files=int(fields["files"]), games=int(fields["games"]), positions=positions
        )
