"""What the jobs' programs make of their inputs. A tree is only its root, which also shows a diverged net."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, NamedTuple

from tests.simulation.learning.scenario import MINUTE
from tests.simulation.learning.world import World

DIVERGED = "bad"
MEAN_MINUTES = {"selfplay": 25, "training": 25, "gauntlet": 20}
DIVERGENCE, FORGETFULNESS = 0.08, 0.03  # probabilities; a forgetful gauntlet reports no win rate


class Outcome(NamedTuple):
    ok: bool
    root: str | None = None
    result: dict[str, float] | None = None


def root_of(*content: object, is_diverged: bool = False) -> str:
    prefix = DIVERGED if is_diverged else "000"
    return prefix + sha256(repr(content).encode()).hexdigest()[len(prefix) :]


def seconds_of(world: World, job: Mapping[str, Any]) -> float:
    minutes = 3 if world.scenario.is_full_size and job["kind"] == "selfplay" else MEAN_MINUTES.get(job["kind"], 10)
    return minutes * MINUTE * world.rng.uniform(0.1, 1.9)


def run(world: World, job: Mapping[str, Any]) -> Outcome:
    """`job` is as its worker has received it."""
    if world.fault(world.scenario.failure * (0.3 if job["kind"] == "selfplay" else 1)):
        return Outcome(ok=False)
    inputs = job.get("inputs", {})
    if job["kind"] == "training":
        return _train(world, inputs)
    if job["kind"] == "gauntlet":
        return _gauntlet(world, inputs["candidate"].get("root"), has_gate=job.get("publish_if") == "has_outputs")
    return Outcome(True, root_of(job["id"], job["attempt"]))


def _train(world: World, inputs: Mapping[str, Any]) -> Outcome:
    """The same inputs give the same net, so a training can reproduce one that was dropped."""
    previous = inputs["previous"].get("root", "")
    is_diverged = world.fault(1 if previous.startswith(DIVERGED) else DIVERGENCE)
    games = [root for _, root, *_ in inputs["games"]["window"]]
    return Outcome(True, root_of(previous, games, is_diverged=is_diverged))


def _gauntlet(world: World, candidate: str | None, *, has_gate: bool) -> Outcome:
    """Even a diverged net wins at times. With `has_gate`, only a winner is copied."""
    if candidate is None:
        return Outcome(ok=False)
    wins = not world.fault(0.7 if candidate.startswith(DIVERGED) else 0.3)
    result = None if world.fault(FORGETFULNESS) else {"win_rate": 0.6 if wins else 0.4}
    return Outcome(True, None if has_gate and not wins else candidate, result)
