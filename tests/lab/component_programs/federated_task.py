"""A linear regression in which each of two clients has data for only half of the weights, so the model needs both."""

import os
from pathlib import Path

import allowance
import numpy as np

ROUNDS, CLIENTS, FEATURES, EXAMPLES = int(os.environ["STEPS"]), 2, 8, 100
OUT = Path("out")


def train(weights, partition, rounds_done):
    allowance.before_step(rounds_done)
    generator = np.random.default_rng(partition)
    x = generator.normal(size=(EXAMPLES, FEATURES)) * (np.arange(FEATURES) % CLIENTS == partition)
    y = x @ np.arange(1, FEATURES + 1) + generator.normal(size=EXAMPLES)
    for _ in range(20):
        weights = weights - 0.5 * x.T @ (x @ weights - y) / EXAMPLES
    return weights


def load():
    """Return the number of finished rounds, and the weights after them."""
    done = max((int(file.stem.removeprefix("round-")) for file in OUT.glob("round-*.txt")), default=0)
    return done, np.loadtxt(OUT / f"round-{done}.txt") if done else np.zeros(FEATURES)


def save(done, weights):
    OUT.mkdir(exist_ok=True)
    np.savetxt(OUT / f"round-{done}.txt", weights)
