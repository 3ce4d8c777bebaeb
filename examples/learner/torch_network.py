"""A PyTorch version of `network`, which uses a GPU if the job has one.

It has the same layers and optimizer, so either version can resume the other's training. Floating-point results differ
slightly between the two and between GPUs, so the seed alone does not determine the outcome.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import torch  # type: ignore[import-not-found]
from torch import nn

from .game import Flags, Numbers
from .network import DECAY, MEAN, NEVER, SQUARE, TINY, Loss, Network


class TorchNetwork:
    def __init__(self, start: Network) -> None:
        """Copies the weights and optimizer state of `start`."""
        self._device = torch.device("cuda" if torch.cuda.is_available() else "cpu")
        if self._device.type == "cpu":
            torch.set_num_threads(1)  # more threads are slower on such small matrices
        layers: list[Any] = []
        for weights in start.weights[::2]:
            layers += [nn.Linear(*weights.shape), nn.ReLU()]
        self._layers = nn.Sequential(*layers[:-1]).to(self._device)
        # The same optimizer as in `Network`. `learn` sets the learning rate for each step.
        self._adam = torch.optim.Adam(self._layers.parameters(), betas=(MEAN, SQUARE), eps=TINY, weight_decay=DECAY)
        self._take(start)

    def evaluate(self, inputs: Numbers, legal: Flags) -> tuple[Numbers, Numbers]:
        """See `Network`."""
        with torch.inference_mode():
            doubts, value = self._judge(inputs, legal)
            return doubts.exp().cpu().numpy(), value.cpu().numpy()

    def learn(self, inputs: Numbers, legal: Flags, policy: Numbers, value: Numbers, *, rate: float) -> Loss:
        """See `Network`."""
        doubts, worth = self._judge(inputs, legal)
        policy_loss = -(self._there(policy) * doubts).sum(dim=1).mean()
        value_loss = ((worth - self._there(value)) ** 2).mean()
        self._adam.param_groups[0]["lr"] = rate
        self._adam.zero_grad()
        (policy_loss + value_loss).backward()
        self._adam.step()
        return Loss(policy_loss.item(), value_loss.item())

    def save(self, file: Path, *, only_to_play: bool = False) -> None:
        """Saves in the format of `Network`."""
        self._given().save(file, only_to_play=only_to_play)

    def _judge(self, inputs: Numbers, legal: Flags) -> tuple[Any, Any]:
        """Returns the log policy [board, move] and the value [board]."""
        outputs = self._layers(self._there(inputs))
        moves = outputs[:, :-1].masked_fill(~self._there(legal), float(NEVER))
        return moves.log_softmax(dim=1), outputs[:, -1].tanh()

    def _there(self, numbers: Numbers | Flags) -> Any:
        return torch.from_numpy(np.ascontiguousarray(numbers)).to(self._device)

    def _take(self, network: Network) -> None:
        arrays, states = network.arrays(), {}
        for number, parameter in enumerate(self._layers.parameters()):
            with torch.no_grad():
                parameter.copy_(self._there(arrays[f"weights{number}"].T))
            states[number] = {
                "step": torch.tensor(float(network.steps)),
                "exp_avg": self._there(arrays[f"means{number}"].T),
                "exp_avg_sq": self._there(arrays[f"squares{number}"].T),
            }
        self._adam.load_state_dict({**self._adam.state_dict(), "state": states})

    def _given(self) -> Network:
        parameters = list(self._layers.parameters())
        hidden, inputs = parameters[0].shape
        network = Network(inputs, len(parameters[-1]) - 1, hidden=hidden)
        arrays = network.arrays()
        for number, parameter in enumerate(parameters):
            state = self._adam.state[parameter]
            told = {"weights": parameter.detach(), "means": state["exp_avg"], "squares": state["exp_avg_sq"]}
            for name, tensor in told.items():
                arrays[f"{name}{number}"][:] = tensor.cpu().numpy().T
            network.steps = int(state["step"])
        return network
