"""`python -m examples.online.learn`: trains on the players' games as they arrive, and saves each new network."""

from __future__ import annotations

import sys
import time
from pathlib import Path

import numpy as np
from threadpoolctl import threadpool_limits

from ..learner.errors import ExampleError
from ..learner.flags import MAX_SEED, Parser, whole_number
from ..learner.game import GAMES, load_rules
from ..learner.iteration import GAMES_A_STEP, RATING_PAIRS, SIMULATIONS
from ..learner.judging import match, measured_accuracy
from ..learner.models import Model, load_model, new_model
from ..learner.report import job_folder, write_json
from ..learner.selfplay import Lessons
from ..learner.training import learn
from .folders import NETWORK, POLL_SECONDS, State, batches, save_whole

REPLAY = Path("replay")  # the games of recent rounds, each named by the number of games before it
WINDOW = 5000  # games that are kept for training


def run(game: str, *, seed: int, total: int, reports: Path) -> None:
    """Raises ExampleError."""
    state, network = resume(game, seed=seed, total=total)
    rules = load_rules(game)
    while not state.is_finished:
        if not train_round(state, network):
            time.sleep(POLL_SECONDS)
            continue
        progress = {"done": state.games, "total": total, "accuracy": measured_accuracy(rules, game, network)}
        write_json(reports / "progress.json", progress)
        print("game {done} of {total}: accuracy {accuracy}".format_map(progress), flush=True)
    first = new_model(rules, seed=seed)
    score = match(rules, network, first, RATING_PAIRS, simulations=SIMULATIONS, rng=np.random.default_rng(seed))
    result = {
        "games": state.games,
        "newest_against_first": score._asdict(),
        "first_accuracy": measured_accuracy(rules, game, first),
        "newest_accuracy": measured_accuracy(rules, game, network),
    }
    write_json(reports / "result.json", result)
    print(f"against the first network: {score.wins} won, {score.draws} drawn, {score.losses} lost", flush=True)


def resume(game: str, *, seed: int, total: int) -> tuple[State, Model]:
    """Loads the saved state and network, or saves new ones. Raises ExampleError."""
    state = State.load()
    if state is None:
        state, network = State(game, seed, total), new_model(load_rules(game), seed=seed)
        save_whole(network.save, NETWORK)
        state.save()
        return state, network
    if (state.game, state.seed) != (game, seed):
        raise ExampleError(f"{NETWORK} was trained with --game {state.game} --seed {state.seed}")
    print(f"resuming after {state.games} games", flush=True)
    if state.total != total:
        state.total = total
        state.save()
    return state, load_model(NETWORK)


def train_round(state: State, network: Model) -> bool:
    """Trains in proportion to the new games, and returns False if there are none. The state is saved last, so an
    interrupted round is repeated."""
    before, new = state.games, []
    for batch in batches():
        if not state.has_learned(batch) and not state.is_finished:
            new.append(Lessons.load(batch.file))
            state.games += new[-1].games
            state.learned[batch.player] = batch.number
    if not new:
        return False
    save_whole(Lessons.joined(new).save, REPLAY / f"{before:09d}.npz")
    for file in REPLAY.glob("[0-9]*.npz"):
        if int(file.stem) < min(before, state.games - WINDOW):
            file.unlink()
    window = Lessons.joined([Lessons.load(file) for file in sorted(REPLAY.glob("[0-9]*.npz"))])
    if steps := state.games // GAMES_A_STEP - before // GAMES_A_STEP:
        learn(load_rules(state.game), network, window, steps=steps, rng=np.random.default_rng([state.seed, before]))
    save_whole(network.save, NETWORK)
    state.save()
    return True


def main() -> None:
    flags = Parser(prog="learn", description="Train on the games in games/, and save the network in models/.")
    flags.add_argument("--game", choices=GAMES, default="connect_four", help="(connect_four)")
    flags.add_argument("--games", type=whole_number(1, 10**8), default=6000, metavar="N", help="games in all (6000)")
    flags.add_argument("--seed", type=whole_number(0, MAX_SEED), default=1, metavar="K", help="random seed (1)")
    args = flags.parse_args()
    try:
        with threadpool_limits(1):
            run(args.game, seed=args.seed, total=args.games, reports=job_folder())
    except ExampleError as error:
        sys.exit(f"learn: {error}")


if __name__ == "__main__":
    main()
