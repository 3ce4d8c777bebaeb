"""The OpenSpiel side of `bench.learner`, which runs in its own environment. It combines OpenSpiel's search, evaluator
and model as `alpha_zero.py` does, and prints its rates per CPU second as JSON.

Usage: python learner_openspiel.py SIMULATIONS WIDTH VARIED BATCH (see `bench.learner`)
"""

from __future__ import annotations

import json
import sys
import time
from typing import Any

import jax  # type: ignore[import-not-found]
import numpy as np
import pyspiel
from open_spiel.python.algorithms import mcts
from open_spiel.python.algorithms.alpha_zero import evaluator, utils

SECONDS, STEPS = 10.0, 50
API = "nnx"  # the default of its `Config`; the older "linen" takes four times as long for a position


def main() -> None:
    simulations, width, varied, batch = (int(word) for word in sys.argv[1:])
    game = pyspiel.load_game("connect_four")
    # One shared layer and one per head give the same depth as our network.
    sizes = game.observation_tensor_shape(), game.num_distinct_actions(), width, 1
    model = utils.api_selector(API).Model.build_model("mlp", *sizes, 1e-4, 1e-3, None)
    bot = mcts.MCTSBot(
        game,
        1.5,
        simulations,
        evaluator.AlphaZeroEvaluator(game, model),
        solve=False,
        dirichlet_noise=(0.25, 1.0),
        child_selection_fn=mcts.SearchNode.puct_value,
        dont_return_chance_node=True,
    )
    seen: list[Any] = []
    play(game, bot, varied, seen)  # compiles
    games, before, began = 0, len(seen), time.process_time()
    while time.process_time() - began < SECONDS:
        play(game, bot, varied, seen)
        games += 1
    spent = time.process_time() - began
    found = {"games": games / spent, "moves": (len(seen) - before) / spent}
    lesson = utils.TrainInput.stack([seen[number % len(seen)] for number in range(batch)])
    jax.block_until_ready(model.update(lesson))  # compiles
    began = time.process_time()
    for _ in range(STEPS):
        jax.block_until_ready(model.update(lesson))
    found["positions"] = STEPS * batch / (time.process_time() - began)
    print(json.dumps(found))


def play(game: Any, bot: Any, varied: int, seen: list[Any]) -> None:
    state, first = game.new_initial_state(), len(seen)
    while not state.is_terminal():
        root = bot.mcts_search(state)
        policy = np.zeros(game.num_distinct_actions(), np.float32)
        for child in root.children:
            policy[child.action] = child.explore_count
        policy /= policy.sum()
        position = np.asarray(state.observation_tensor(), np.float32), np.asarray(state.legal_actions_mask(), np.bool_)
        lesson = utils.TrainInput(observation=position[0], legals_mask=position[1], policy=policy, value=np.float32(0))
        seen.append(lesson)
        drawn = len(seen) - first <= varied
        state.apply_action(int(np.random.choice(len(policy), p=policy)) if drawn else root.best_child().action)


if __name__ == "__main__":
    main()
