"""Measures the speed of `examples.learner` on one core: ``python -m bench.learner``.

It plays Connect Four against itself with an untrained network and 32 simulations per move, 256 games at a time, and
then trains on batches of 1,024 positions. Times are CPU times, since other work may share the core.
"""

from __future__ import annotations

import time
from statistics import median

import numpy as np
from threadpoolctl import threadpool_limits

from examples.learner.game import load_rules
from examples.learner.network import Network
from examples.learner.selfplay import AT_ONCE, play
from examples.learner.training import BATCH, learn

ROUNDS, SIMULATIONS, STEPS = 3, 32, 200
GAMES = 4 * AT_ONCE


def rates() -> dict[str, float]:
    """Games and moves played, and positions trained on, per CPU second."""
    rules, rng = load_rules("connect_four"), np.random.default_rng(1)
    network = Network(rules.inputs, rules.moves)
    with threadpool_limits(1):
        began = time.process_time()
        lessons = play(rules, network, GAMES, simulations=SIMULATIONS, rng=rng)
        played = time.process_time()
        learn(rules, network, lessons, steps=STEPS, rng=rng)
        learnt = time.process_time()
    spent = played - began
    return {"games": GAMES / spent, "moves": len(lessons) / spent, "positions": STEPS * BATCH / (learnt - played)}


def main() -> None:
    rounds = [rates() for _ in range(ROUNDS)]
    for what in rounds[0]:
        print(f"{what:10} {median(measured[what] for measured in rounds):10.1f} per second")


if __name__ == "__main__":
    main()
