"""`python -m examples.online.play`: plays batches of games with the newest network, until the learner has finished."""

from __future__ import annotations

import time

import numpy as np
from threadpoolctl import threadpool_limits

from ..learner.flags import Parser, whole_number
from ..learner.game import load_rules
from ..learner.models import load_model
from ..learner.selfplay import play
from .folders import NETWORK, POLL_SECONDS, Batch, State, batches, save_whole

ROUND = 500  # games in one batch of every player
AHEAD = 2  # batches that may wait for the learner: it trains on one while the next is played


def run(player: str, *, games: int, simulations: int) -> None:
    while (state := State.load()) is None or not state.is_finished:
        if state is None or not play_batch(state, player, games=games, simulations=simulations):
            time.sleep(POLL_SECONDS)


def play_batch(state: State, player: str, *, games: int, simulations: int) -> bool:
    """Plays the player's next batch. Returns False instead if the player is too far ahead of the learner."""
    saved = batches(player)
    waiting = [batch for batch in saved if not state.has_learned(batch)]
    if len(waiting) >= AHEAD:
        return False
    batch = Batch((waiting[-1].number if waiting else state.learned.get(player, 0)) + 1, player)
    rng = np.random.default_rng([state.seed, int(player), batch.number])
    lessons = play(load_rules(state.game), load_model(NETWORK), games, simulations=simulations, rng=rng)
    save_whole(lessons.save, batch.file)
    for old in filter(state.has_learned, saved):
        old.file.unlink()
    print(f"batch {batch.number}: {games} games with the network of game {state.games}", flush=True)
    return True


def main() -> None:
    flags = Parser(prog="play", description="Play games with the network in models/, and save them in games/.")
    flags.add_argument("--player", type=whole_number(0, 999), default=0, metavar="K", help="this player's index (0)")
    flags.add_argument("--players", type=whole_number(1, 1000), default=1, metavar="N", help="number of players (1)")
    flags.add_argument("--simulations", type=whole_number(1, 100_000), default=32, metavar="S", help="per move (32)")
    args = flags.parse_args()
    with threadpool_limits(1):
        run(str(args.player), games=-(-ROUND // args.players), simulations=args.simulations)


if __name__ == "__main__":
    main()
