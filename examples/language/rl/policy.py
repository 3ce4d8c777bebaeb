"""A very small language model, which continues a word of four letters with four more.

Each earlier letter of a text selects a row of weights, and the sum of these rows gives the logits of the next letter.
"""

from __future__ import annotations

from pathlib import Path
from string import ascii_lowercase as LETTERS

import numpy as np
from numpy.typing import NDArray

WORD_LENGTH = 4
Floats = NDArray[np.float64]
Tokens = NDArray[np.int64]  # one row for each text


def encode(texts: list[str]) -> Tokens:
    return np.array([[LETTERS.index(letter) for letter in text] for text in texts])


def decode(tokens: Tokens) -> list[str]:
    return ["".join(LETTERS[token] for token in row) for row in tokens]


class Policy:
    def __init__(self, folder: Path | None = None) -> None:
        """Load the model in `folder`. Without a folder, the model is untrained, and all letters are equally likely."""
        shape = (WORD_LENGTH, 2 * WORD_LENGTH, len(LETTERS), len(LETTERS))  # step, position, its letter, next letter
        self.weights: Floats = np.load(folder / "weights.npy") if folder else np.zeros(shape)

    def save(self, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        np.save(folder / "weights.npy", self.weights)

    def probabilities(self, context: Tokens) -> Floats:
        """Return the distribution of the next letter of each text."""
        logits = self.weights[_rows(context)].sum(axis=1)
        odds: Floats = np.exp(logits - logits.max(axis=1, keepdims=True))
        odds /= odds.sum(axis=1, keepdims=True)
        return odds

    def generate(self, prompts: list[str], random: np.random.Generator | None = None) -> tuple[list[str], Floats]:
        """Return the completions, and the probability of each of their letters. Without `random`, decode greedily."""
        tokens, chosen = encode(prompts), []
        for _ in range(WORD_LENGTH):
            probabilities = self.probabilities(tokens)
            letters = (random.multinomial(1, probabilities) if random else probabilities).argmax(axis=1)
            chosen.append(probabilities[np.arange(len(prompts)), letters])
            tokens = np.column_stack([tokens, letters])
        return decode(tokens[:, WORD_LENGTH:]), np.column_stack(chosen)

    def update(self, context: Tokens, change: Floats) -> None:
        """Move the logits that follow each text in the direction of its row of `change`."""
        for text, row in zip(context, change, strict=True):
            self.weights[_rows(text)] += row


def _rows(context: Tokens) -> tuple[int, Tokens, Tokens]:
    length = context.shape[-1]
    return length - WORD_LENGTH, np.arange(length), context
