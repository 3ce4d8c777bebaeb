"""Selects the model: `network` by default, or `torch_network` if ``LEARNER_MODEL=torch`` is set.

Both use the same file format. To add a model, implement the same methods and register it here.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Protocol

from .errors import ExampleError
from .game import Flags, Numbers, Rules
from .network import Loss, Network
from .search import Judge

VARIABLE = "LEARNER_MODEL"
KINDS = ("numpy", "torch")


class Model(Judge, Protocol):
    """A trainable position evaluator. `Network` documents the arguments."""

    def learn(self, inputs: Numbers, legal: Flags, policy: Numbers, value: Numbers, *, rate: float) -> Loss: ...

    def save(self, file: Path, *, only_to_play: bool = False) -> None: ...


def new_model(rules: Rules, *, seed: int) -> Model:
    """Returns an untrained model. Raises ExampleError."""
    return _chosen(Network(rules.inputs, rules.moves, seed=seed))


def load_model(file: Path) -> Model:
    """Raises ExampleError, OSError, or ValueError or KeyError if there is no model in it."""
    return _chosen(Network.load(file))


def _chosen(network: Network) -> Model:
    kind = os.environ.get(VARIABLE, KINDS[0])
    if kind not in KINDS:
        raise ExampleError(f"{VARIABLE}: there is no {kind!r}; choose from {', '.join(KINDS)}")
    if kind == "numpy":
        return network
    try:
        from .torch_network import TorchNetwork
    except ModuleNotFoundError as error:
        raise ExampleError(f"{VARIABLE}=torch: {error.name} is not installed in the Python that runs this") from None
    return TorchNetwork(network)
