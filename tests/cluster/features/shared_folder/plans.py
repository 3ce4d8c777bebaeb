"""Draws the habits of a learner and its players, and the faults that they suffer."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

# The ways in which the learner reads a player's games, and the stores that each can read.
STORES = {
    "delete": ["files"],
    "move_inside": ["files"],
    "move_outside": ["files"],
    "names": ["files"],
    "offset": ["jsonl"],
    "cursor": ["wal", "rollback"],
    "delete_rows": ["wal", "rollback"],
}
FAULTS = ("lose_learner", "lose_player", "lose_both", "lose_in_turn", "restart_nodes", "retry")
HISTORY_GAMES = 180  # of 100 kB each, so that a snapshot has more than 16 MiB


@dataclass(frozen=True)
class Player:
    store: str
    reader: str
    has_counter: bool = False  # outside the folder; otherwise it finds its progress in the folder
    keeps_open: bool = False
    pauses_in_write: bool = False  # between the halves of a line, or within a transaction
    has_open_file_outside: bool = False
    history_games: int = 0
    exits: bool = False  # after its last game


@dataclass(frozen=True)
class Plan:
    seed: int
    players: tuple[Player, ...]
    faults: tuple[str, ...]
    checkpoint: str = "state/checkpoint.json"
    has_replay_buffer: bool = False
    needs_learner: bool = False
    loses_learner_at_end: bool = False  # when no new game will cause another delivery
    declares_outputs: bool = False  # for `submit`; otherwise `run` keeps the whole project


def draw_plan(seed: int) -> Plan:
    random = Random(seed)
    readers = random.choices(list(STORES), weights=[1, 1, 1, 1, 4, 2, 2], k=random.randint(2, 5))
    return Plan(
        seed=seed,
        players=tuple(_draw_player(random, reader) for reader in readers),
        faults=(FAULTS[seed % len(FAULTS)], *random.choices(FAULTS, k=2)),
        checkpoint=random.choice(["state/checkpoint.json", "models/checkpoint.json"]),
        has_replay_buffer=random.random() < 0.4,
        needs_learner=random.random() < 0.4,
        declares_outputs=random.random() < 0.5,
        loses_learner_at_end=random.random() < 0.5,
    )


def _draw_player(random: Random, reader: str) -> Player:
    has_counter = random.random() < 0.5
    if reader in ("delete", "move_inside", "move_outside"):
        has_counter = True  # consumed files cannot be counted
    if reader == "delete_rows":
        has_counter = False  # a counter that lags would repeat a consumed row, also in one folder
    return Player(
        store=random.choice(STORES[reader]),
        reader=reader,
        has_counter=has_counter,
        keeps_open=random.random() < 0.6,
        pauses_in_write=random.random() < 0.5,
        has_open_file_outside=random.random() < 0.3,
        history_games=HISTORY_GAMES if random.random() < 0.2 else 0,
        exits=random.random() < 0.3,
    )
