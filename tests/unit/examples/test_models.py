"""The NumPy and PyTorch models both learn, and each can load the other's weights."""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np
import pytest

from examples.learner.errors import ExampleError
from examples.learner.game import Rules, load_rules
from examples.learner.models import VARIABLE, Model, load_model, new_model
from examples.learner.network import Network

RULES = load_rules("connect_four")


def learn(model: Model, steps: int, *, rules: Rules = RULES) -> float:
    """Train on positions that are all won, with the leftmost move as the best. Return the final loss."""
    rng = np.random.default_rng(5)
    boards = np.stack([rng.integers(2**20, size=64, dtype=np.uint64), np.zeros(64, np.uint64)], axis=1)
    inputs, legal = rules.describe(boards), rules.legal(boards)
    policy = np.eye(rules.moves, dtype=np.float32)[legal.argmax(axis=1)]
    return sum([model.learn(inputs, legal, policy, np.ones(64, np.float32), rate=1e-3) for _ in range(steps)][-1])


def test_numpy_is_the_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(VARIABLE, raising=False)
    assert isinstance(new_model(RULES, seed=1), Network)


@pytest.mark.parametrize(
    ("kind", "why"),
    [("jax", "there is no 'jax'; choose from numpy, torch"), ("torch", "torch is not installed")],
)
def test_unknown_or_uninstalled_backend_is_named(monkeypatch: pytest.MonkeyPatch, kind: str, why: str) -> None:
    monkeypatch.setenv(VARIABLE, kind)
    monkeypatch.setitem(sys.modules, "torch", None)
    monkeypatch.delitem(sys.modules, "examples.learner.torch_network", raising=False)
    with pytest.raises(ExampleError, match=why):
        new_model(RULES, seed=1)


def test_each_backend_resumes_the_others_training(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The losses are nearly equal, whichever backend ran the first steps."""
    pytest.importorskip("torch", reason="PyTorch is not installed (pip install torch)")
    losses = {}
    for first in ("numpy", "torch"):
        monkeypatch.setenv(VARIABLE, first)
        model = new_model(RULES, seed=3)
        learn(model, 20)
        model.save(tmp_path / "model.npz")
        for second in ("numpy", "torch"):
            monkeypatch.setenv(VARIABLE, second)
            losses[first, second] = learn(load_model(tmp_path / "model.npz"), 20)
    assert losses["numpy", "numpy"] < learn(new_model(RULES, seed=3), 20) / 2
    assert list(losses.values()) == pytest.approx([losses["numpy", "numpy"]] * 4, rel=1e-2)


def test_inference_only_export_evaluates_the_same(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    pytest.importorskip("torch", reason="PyTorch is not installed (pip install torch)")
    monkeypatch.setenv(VARIABLE, "torch")
    model = new_model(RULES, seed=3)
    learn(model, 5)
    model.save(tmp_path / "model.npz", only_to_play=True)
    boards = np.zeros((1, 2), np.uint64)
    asked = RULES.describe(boards), RULES.legal(boards)
    for actual, other in zip(
        model.evaluate(*asked), Network.load(tmp_path / "model.npz").evaluate(*asked), strict=True
    ):
        np.testing.assert_allclose(actual, other, rtol=1e-4)
