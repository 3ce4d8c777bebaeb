"""A network with two hidden layers that predicts a board's policy (good moves) and value (the winner).

It is small enough to train on one core in minutes. Search and training work with any model that has the same methods.
"""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple, Self

import numpy as np

from .game import Flags, Numbers

HIDDEN = 256
DECAY = 1e-4  # weight decay
MEAN, SQUARE, TINY = 0.9, 0.999, 1e-8  # Adam, as in Kingma and Ba, arXiv:1412.6980
NEVER = np.float32(-1e9)  # stands in for minus infinity, which would produce NaN


class Loss(NamedTuple):
    policy: float  # cross-entropy, in nats
    value: float  # mean square


class Network:
    def __init__(self, inputs: int, moves: int, *, seed: int = 0, hidden: int = HIDDEN) -> None:
        rng = np.random.default_rng(seed)
        sizes = [inputs, hidden, hidden, moves + 1]  # the last output is the value
        self.weights: list[Numbers] = []
        for number, (ins, outs) in enumerate(pairwise(sizes)):
            # Small output weights give an almost uniform policy and a value near 0.
            scale = np.sqrt(2 / ins) if number < len(sizes) - 2 else 0.01
            self.weights.append((rng.standard_normal((ins, outs)) * scale).astype(np.float32))
            self.weights.append(np.zeros(outs, np.float32))
        self._means = [np.zeros_like(weights) for weights in self.weights]
        self._squares = [np.zeros_like(weights) for weights in self.weights]
        self.steps = 0

    def evaluate(self, inputs: Numbers, legal: Flags) -> tuple[Numbers, Numbers]:
        """Returns the policy [board, move] as probabilities, and the value [board] from -1 to 1."""
        outputs = self._layers(inputs)[-1]
        return _shares(outputs[:, :-1], legal), np.tanh(outputs[:, -1])

    def learn(self, inputs: Numbers, legal: Flags, policy: Numbers, value: Numbers, *, rate: float) -> Loss:
        """Takes one gradient step towards these targets, and returns the loss."""
        layers = self._layers(inputs)
        shares, worth = _shares(layers[-1][:, :-1], legal), np.tanh(layers[-1][:, -1])
        wrong = np.empty_like(layers[-1])
        wrong[:, :-1] = shares - policy
        wrong[:, -1] = 2 * (worth - value) * (1 - worth**2)
        wrong /= len(inputs)
        slopes: list[Numbers] = []
        for number in range(len(self.weights) - 2, -1, -2):
            below = layers[number // 2]
            slopes[:0] = [below.T @ wrong, wrong.sum(axis=0)]
            if number:  # the inputs need no gradient
                wrong = (wrong @ self.weights[number].T) * (below > 0)
        self._step(slopes, rate)
        doubt = -(policy * np.log(shares + np.float32(TINY))).sum(axis=1).mean()
        return Loss(float(doubt), float(((worth - value) ** 2).mean()))

    def _layers(self, inputs: Numbers) -> list[Numbers]:
        """The inputs, followed by each layer's activations."""
        layers = [inputs]
        for number in range(0, len(self.weights), 2):
            outputs = layers[-1] @ self.weights[number]
            outputs += self.weights[number + 1]
            if number < len(self.weights) - 2:
                np.maximum(outputs, 0, out=outputs)
            layers.append(outputs)
        return layers

    def _step(self, slopes: list[Numbers], rate: float) -> None:
        self.steps += 1
        rate *= np.sqrt(1 - SQUARE**self.steps) / (1 - MEAN**self.steps)
        for weights, slope, mean, square in zip(self.weights, slopes, self._means, self._squares, strict=True):
            pull = slope + np.float32(DECAY) * weights
            np.add(np.float32(MEAN) * mean, np.float32(1 - MEAN) * pull, out=mean)
            np.add(np.float32(SQUARE) * square, np.float32(1 - SQUARE) * pull * pull, out=square)
            np.subtract(weights, np.float32(rate) * mean / (np.sqrt(square) + np.float32(TINY)), out=weights)

    def save(self, file: Path, *, only_to_play: bool = False) -> None:
        """Saves the weights and, unless `only_to_play`, the optimizer state, which triples the size."""
        arrays: dict[str, Any] = {
            name: array for name, array in self.arrays().items() if name.startswith("weights") or not only_to_play
        }
        np.savez(file, steps=self.steps, **arrays)

    @classmethod
    def load(cls, file: Path) -> Self:
        """Raises OSError, or ValueError or KeyError if the file is not a saved network."""
        with file.open("rb") as stream, np.load(stream, allow_pickle=False) as saved:
            inputs, hidden = saved["weights0"].shape
            network = cls(inputs, saved["weights5"].size - 1, hidden=hidden)
            for name, array in network.arrays().items():
                if name in saved:
                    array[:] = saved[name]
            network.steps = int(saved["steps"])
        return network

    def arrays(self) -> dict[str, Numbers]:
        lists = {"weights": self.weights, "means": self._means, "squares": self._squares}
        return {f"{name}{number}": array for name, arrays in lists.items() for number, array in enumerate(arrays)}


def _shares(outputs: Numbers, legal: Flags) -> Numbers:
    """Softmax over the legal moves."""
    outputs = np.where(legal, outputs, NEVER)
    powers = np.exp(outputs - outputs.max(axis=1, keepdims=True))
    shares: Numbers = powers / powers.sum(axis=1, keepdims=True)
    return shares
