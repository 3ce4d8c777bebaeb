"""Samples from the newest model in policies/, and writes the scored groups to batches/N.jsonl.

The task is to count on from a digit: "8 =" is followed by "9 0". A batch is written in place, one line at a time.
"""

import argparse
import itertools
import json
import random
import time
import uuid
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer, set_seed

PROMPTS_PER_BATCH, GROUP_SIZE, NEW_TOKENS = 10, 16, 2
VERIFIER_SECONDS = 0.2


def reward(digit, completion):
    time.sleep(VERIFIER_SECONDS / GROUP_SIZE)  # stands for a slow check, such as running the tests of a program
    return sum(word == str((digit + step) % 10) for step, word in enumerate(completion.split(), 1)) / NEW_TOKENS


def sample_group(model, tokenizer):
    digit = random.randrange(10)
    prompt = tokenizer(f"{digit} =", return_tensors="pt")
    sampled = model.generate(
        **prompt,
        do_sample=True,
        num_return_sequences=GROUP_SIZE,
        max_new_tokens=NEW_TOKENS,
        return_dict_in_generate=True,
        output_scores=True,
    )
    log_probabilities = model.compute_transition_scores(sampled.sequences, sampled.scores, normalize_logits=True)
    return {
        "tokens": sampled.sequences.tolist(),
        "log_probabilities": log_probabilities.tolist(),
        "rewards": [reward(digit, text) for text in tokenizer.batch_decode(sampled.sequences[:, -NEW_TOKENS:])],
    }


@torch.no_grad()
def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--seed", type=int, required=True)
    seed = parser.parse_args().seed
    set_seed(seed % 2**32)
    process = uuid.uuid4().hex

    Path("batches").mkdir(exist_ok=True)
    tokenizer, loaded = AutoTokenizer.from_pretrained("base"), None
    for number in itertools.count():
        newest = max(Path("policies").glob("*/model"), default=Path("base"))
        if newest != loaded:
            model, loaded = AutoModelForCausalLM.from_pretrained(newest), newest
            print(f"loaded {newest}")
        policy = model.config.history[-1]["model"] if model.config.history else "base"
        origin = {"batch": f"{process}-{number}", "process": process, "seed": seed, "policy": policy}
        with Path(f"batches/{number}.jsonl").open("w") as file:
            for _ in range(PROMPTS_PER_BATCH):
                print(json.dumps(origin | sample_group(model, tokenizer)), file=file, flush=True)


main()
