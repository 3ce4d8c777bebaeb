"""Trains a network on the games of recent rounds.

The policy target is the search's move distribution. The value target is the mean of the search's value, which is less
noisy, and the game's outcome, which is unbiased.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from .game import Rules
from .models import Model
from .network import Loss
from .selfplay import Lessons

BATCH = 1024
RATE = 1e-3


def learn(
    rules: Rules,
    network: Model,
    lessons: Lessons,
    *,
    steps: int,
    rng: np.random.Generator,
    on_step: Callable[[int, Loss], None] = lambda step, loss: None,
) -> Loss:
    """Runs `steps` steps of `BATCH` positions each. Returns the mean loss of the last tenth of them."""
    values = (lessons.found + lessons.ended) / 2
    losses = []
    for step in range(steps):
        chosen = rng.integers(len(lessons), size=BATCH)
        boards, policy = lessons.boards[chosen], lessons.policy[chosen]
        if step % 2:
            boards, policy = rules.mirrored(boards, policy)
        losses.append(network.learn(rules.describe(boards), rules.legal(boards), policy, values[chosen], rate=RATE))
        on_step(step + 1, losses[-1])
    last = losses[-max(1, steps // 10) :]
    return Loss(*(sum(parts) / len(last) for parts in zip(*last, strict=True)))
