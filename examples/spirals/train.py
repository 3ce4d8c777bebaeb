"""Train a small neural network to tell three spirals apart.

The script saves a checkpoint in out/ after each epoch, and resumes from it if there is one. It needs only NumPy.
"""

import argparse
import time
from itertools import pairwise
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]
Labels = NDArray[np.int64]
CLASSES, BATCH = 3, 32


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lr", type=float, default=0.1, help="learning rate")
    parser.add_argument("--width", type=int, default=32, help="units in each hidden layer")
    parser.add_argument("--epochs", type=int, default=10)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--pause", type=float, default=0, help="seconds to sleep in each epoch, like a larger model")
    args = parser.parse_args()

    (points, labels), validation = spirals(6000, seed=1), spirals(1000, seed=2)
    out = Path("out")
    out.mkdir(exist_ok=True)
    checkpoint, metrics = out / "checkpoint.npz", out / "metrics.csv"
    if checkpoint.exists():
        with np.load(checkpoint) as saved:
            done, layers = int(saved["epoch"]), [saved[f"arr_{index}"] for index in range(3)]
        print(f"resuming after epoch {done}")
    else:
        done, layers = 0, new_layers(args.width, args.seed)
        metrics.write_text("epoch,val_loss,accuracy\n")

    for epoch in range(done + 1, args.epochs + 1):
        order = np.random.default_rng([args.seed, epoch]).permutation(len(points))
        for batch in np.array_split(order, len(points) // BATCH):
            descend(layers, points[batch], labels[batch], args.lr)
        time.sleep(args.pause)
        loss, accuracy = evaluate(layers, *validation)
        with metrics.open("a") as file:
            file.write(f"{epoch},{loss:.4f},{accuracy:.3f}\n")
        np.savez(checkpoint, *layers, epoch=epoch)
        print(f"epoch {epoch}: val_loss {loss:.4f}, accuracy {accuracy:.3f}")
    np.savez(out / "model.npz", *layers)


def spirals(count: int, seed: int) -> tuple[Array, Labels]:
    """Noisy points in the plane, and the spiral that each belongs to."""
    random = np.random.default_rng(seed)
    labels, radius = random.integers(CLASSES, size=count), random.uniform(0.2, 2, count)
    angle = 2 * np.pi * labels / CLASSES + 4 * radius + random.normal(0, 0.3, count)
    return np.column_stack([radius * np.cos(angle), radius * np.sin(angle)]), labels


def new_layers(width: int, seed: int) -> list[Array]:
    """One matrix for each layer. Its last row is the bias."""
    random = np.random.default_rng(seed)
    sizes = pairwise([2, width, width, CLASSES])
    return [random.normal(0, inputs**-0.5, (inputs + 1, outputs)) for inputs, outputs in sizes]


def forward(layers: list[Array], points: Array) -> tuple[list[Array], Array]:
    """The input of each layer, and the probability of each class."""
    inputs = [points]
    for layer in layers[:-1]:
        inputs.append(np.tanh(inputs[-1] @ layer[:-1] + layer[-1]))
    logits = inputs[-1] @ layers[-1][:-1] + layers[-1][-1]
    odds = np.exp(logits - logits.max(axis=1, keepdims=True))
    return inputs, odds / odds.sum(axis=1, keepdims=True)


def descend(layers: list[Array], points: Array, labels: Labels, lr: float) -> None:
    """One step of gradient descent on the cross-entropy."""
    inputs, probabilities = forward(layers, points)
    error = (probabilities - np.eye(CLASSES)[labels]) / len(points)
    for layer, values in zip(reversed(layers), reversed(inputs), strict=True):
        gradient = np.vstack([values.T @ error, error.sum(axis=0)])
        error = (error @ layer[:-1].T) * (1 - values**2)
        layer[:] -= lr * gradient


def evaluate(layers: list[Array], points: Array, labels: Labels) -> tuple[float, float]:
    """The cross-entropy and the accuracy."""
    _, probabilities = forward(layers, points)
    loss = -np.log(probabilities[np.arange(len(labels)), labels]).mean()
    return float(loss), float((probabilities.argmax(axis=1) == labels).mean())


if __name__ == "__main__":
    main()
