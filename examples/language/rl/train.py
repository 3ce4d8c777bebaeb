"""Trains the model in previous/model on the files below batches/, and writes the result to model/.

The method is GRPO (Shao et al., 2024), without its KL penalty: a completion becomes more likely if its reward is
higher than those of the other completions of its prompt.
"""

import argparse
import json
from pathlib import Path
from typing import Any

import numpy as np
from policy import LETTERS, WORD_LENGTH, Policy, encode

CLIP = 0.2


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lr", type=float, required=True)
    learning_rate = parser.parse_args().lr

    previous = Path("previous/model")
    policy = Policy(previous if previous.exists() else None)
    files = sorted(Path("batches").rglob("*.jsonl"))
    groups = [json.loads(line) for file in files for line in file.read_text().splitlines()]
    for group in groups:
        learn(policy, group, learning_rate)
    policy.save(Path("model"))
    print(f"reward={np.mean([group['rewards'] for group in groups]):.3f} in {len(files)} batches")


def learn(policy: Policy, group: dict[str, Any], learning_rate: float) -> None:
    """Take one step of gradient ascent on the clipped objective, for the completions of one prompt."""
    rewards = np.array(group["rewards"])
    advantages = (rewards - rewards.mean()) / (rewards.std() + 1e-6)
    tokens = encode([group["prompt"] + completion for completion in group["completions"]])
    for position, sampled_with in enumerate(np.transpose(group["probabilities"]), start=WORD_LENGTH):
        context, chosen = tokens[:, :position], np.eye(len(LETTERS))[tokens[:, position]]
        probabilities = policy.probabilities(context)
        # An older model may have sampled the group. The ratio corrects for that, and clipping limits the change.
        ratios = (probabilities * chosen).sum(axis=1) / sampled_with
        is_clipped = np.where(advantages > 0, ratios > 1 + CLIP, ratios < 1 - CLIP)
        strengths = np.where(is_clipped, 0, advantages * ratios)
        policy.update(context, learning_rate * strengths[:, np.newaxis] * (chosen - probabilities))


if __name__ == "__main__":
    main()
