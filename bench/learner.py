"""Compares `examples.learner` with OpenSpiel's Python AlphaZero: ``python -m bench.learner``.

They run alternately on one core. Each plays Connect Four against itself with an untrained network and 32 simulations
per move, sampling the first twelve moves of a game, and then trains on batches of 1,024 positions.

Ours plays 256 games in one batch, while OpenSpiel's actor plays them sequentially. Both networks have two hidden layers
of 256 units between input and output. OpenSpiel has a separate second layer per head, so it has 166,152 weights to our
111,112. Our inputs also mark the cells that would complete four. Only our training time includes building the batches.

Times are CPU times, since other work may share the core. uv installs OpenSpiel's dependencies (JAX, Flax) for this run
only.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from statistics import median

import numpy as np
import uv
from threadpoolctl import threadpool_limits

from examples.learner.game import load_rules
from examples.learner.network import HIDDEN, Network
from examples.learner.selfplay import AT_ONCE, VARIED, play
from examples.learner.training import BATCH, learn

ROUNDS, SIMULATIONS, STEPS = 3, 32, 200
GAMES = 4 * AT_ONCE
PEER = Path(__file__).with_name("learner_openspiel.py")
PACKAGES = "open_spiel", "jax", "flax", "optax", "chex", "orbax-checkpoint"


def ours() -> dict[str, float]:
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


def peer() -> dict[str, float]:
    """The same rates for `PEER`."""
    packages = [word for name in PACKAGES for word in ("--with", name)]
    command = [
        uv.find_uv_bin(),
        "run",
        "--quiet",
        "--no-project",
        "--python",
        sys.executable,
        *packages,
        "python",
        str(PEER),
    ]
    numbers = map(str, (SIMULATIONS, HIDDEN, VARIED, BATCH))
    done = subprocess.run([*command, *numbers], check=True, stdout=subprocess.PIPE, text=True)
    found: dict[str, float] = json.loads(done.stdout.splitlines()[-1])
    return found


def main() -> None:
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})  # the peer inherits that
    rounds = [(ours(), peer()) for _ in range(ROUNDS)]
    print(f"{'a second, on one core':24} {'ours':>10} {'OpenSpiel':>10} {'ratio':>7}")
    for what in ("games", "moves", "positions"):
        mine, theirs = (median(measured[who][what] for measured in rounds) for who in (0, 1))
        ratio = median(first[what] / other[what] for first, other in rounds)
        print(f"{what:24} {mine:10.1f} {theirs:10.1f} {ratio:7.1f}")


if __name__ == "__main__":
    main()
