"""The files that the learner and its players exchange. Each has one writer, and appears by a rename.

games/player-K-N.npz   the Nth batch of player K, who deletes it once the learner has trained on it
models/network.npz     the newest network
models/state.json      the learner's `State`, which is written after the network
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import NamedTuple, Self

from ..learner.report import write_json

GAMES, MODELS = Path("games"), Path("models")
NETWORK, STATE = MODELS / "network.npz", MODELS / "state.json"
POLL_SECONDS = 0.1


class Batch(NamedTuple):
    number: int  # from 1; it is the first field, so that sorting alternates between the players
    player: str

    @property
    def file(self) -> Path:
        return GAMES / f"player-{self.player}-{self.number:06d}.npz"


def batches(player: str = "*") -> list[Batch]:
    """The batches in `GAMES`, oldest first."""
    names = (file.stem.split("-") for file in GAMES.glob(f"player-{player}-*.npz"))
    return sorted(Batch(int(number), owner) for _, owner, number in names)


@dataclass(slots=True)
class State:
    game: str
    seed: int
    total: int  # games after which the training is finished
    games: int = 0  # that the network was trained on
    learned: dict[str, int] = field(default_factory=dict)  # the last batch among them, by player

    @property
    def is_finished(self) -> bool:
        return self.games >= self.total

    def has_learned(self, batch: Batch) -> bool:
        return batch.number <= self.learned.get(batch.player, 0)

    @classmethod
    def load(cls) -> Self | None:
        """Returns None until the learner has saved its first network."""
        try:
            return cls(**json.loads(STATE.read_text(encoding="utf-8")))
        except FileNotFoundError:
            return None

    def save(self) -> None:
        write_json(STATE, asdict(self))


def save_whole(save: Callable[[Path], None], file: Path) -> None:
    """Calls `save` with a temporary name and renames the result, so that no reader sees a part of `file`."""
    file.parent.mkdir(exist_ok=True)
    draft = file.with_name(f"tmp-{file.name}")
    save(draft)
    draft.replace(file)
