"""Samples completions from the newest model in policies/, scores them, and writes them to batches/N.jsonl.

The task is to spell a word backwards. The model never sees the right answer, but only its rewards.
"""

import argparse
import itertools
import json
import time
from pathlib import Path
from typing import Any

import numpy as np
from policy import LETTERS, WORD_LENGTH, Policy

PROMPTS_PER_BATCH = 32
GROUP_SIZE = 8  # completions of each prompt
PAUSE_SECONDS = 1.0  # stands for the time that a real model needs for a batch


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, required=True)
    random = np.random.default_rng(parser.parse_args().seed)

    Path("batches").mkdir(exist_ok=True)
    policy, loaded = Policy(), None
    for number in itertools.count():
        newest = max(Path("policies").glob("*/model"), default=None)
        if newest != loaded:
            policy, loaded = Policy(newest), newest
            print(f"loaded {newest}")
        groups = [sample_group(policy, random) for _ in range(PROMPTS_PER_BATCH)]
        Path(f"batches/{number}.jsonl").write_text("".join(json.dumps(group) + "\n" for group in groups))
        time.sleep(PAUSE_SECONDS)


def sample_group(policy: Policy, random: np.random.Generator) -> dict[str, Any]:
    prompt = "".join(random.choice(list(LETTERS), WORD_LENGTH))
    completions, probabilities = policy.generate([prompt] * GROUP_SIZE, random)
    rewards = [reward(prompt, completion) for completion in completions]
    return {"prompt": prompt, "completions": completions, "probabilities": probabilities.tolist(), "rewards": rewards}


def reward(prompt: str, completion: str) -> float:
    """Return the fraction of the letters that are right."""
    return sum(given == right for given, right in zip(completion, reversed(prompt), strict=True)) / len(prompt)


if __name__ == "__main__":
    main()
