"""Fits a linear model with SGD in plain Python, and only prints its loss. It knows nothing about the cluster."""

import argparse
import json
import random
import time
from pathlib import Path

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, required=True)
parser.add_argument("--bs", type=int, default=16)
parser.add_argument("--decay", type=float, default=0.0)
parser.add_argument("--epochs", type=int, default=40)
parser.add_argument("--pause", type=float, default=0.0, help="seconds per epoch, in place of a large model")
args = parser.parse_args()

rng = random.Random(0)
truth = [rng.gauss(0, 1) for _ in range(8)]
points = [[rng.gauss(0, 1) for _ in truth] for _ in range(192)]
data = [(x, sum(a * b for a, b in zip(truth, x, strict=True)) + rng.gauss(0, 0.3)) for x in points]
train, validation = data[:128], data[128:]
weights = [0.0] * len(truth)


def error(x, y):
    return sum(a * b for a, b in zip(weights, x, strict=True)) - y


Path("out").mkdir(exist_ok=True)
for epoch in range(1, args.epochs + 1):
    time.sleep(args.pause)
    for start in range(0, len(train), args.bs):
        batch = [(x, error(x, y)) for x, y in train[start : start + args.bs]]
        for i, weight in enumerate(weights):
            weights[i] -= args.lr * (sum(x[i] * miss for x, miss in batch) / len(batch) + args.decay * weight)
    Path("out/model.json").write_text(json.dumps({**vars(args), "weights": weights}))
    print(f"epoch {epoch}: val loss {sum(error(x, y) ** 2 for x, y in validation) / len(validation):.6f}")
