"""The learning loop of ``config/jobs.yaml``, for the tests and the benchmark that run it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import yaml
from threadpoolctl import threadpool_limits

from examples.learner.game import load_rules
from examples.learner.judging import match
from examples.learner.models import load_model
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess
from tests.support.repository import ROOT

SELFPLAY, TRAINING, EVALUATION, TOURNAMENT = KINDS = "selfplay", "training", "evaluation", "tournament"
GAME = "hex5"
MATCH_PAIRS, MATCH_SIMULATIONS = 500, 16


def shipped_kinds() -> dict[str, Any]:
    """The four kinds of the loop, with the game filled in."""
    kinds = yaml.safe_load((ROOT / "config/jobs.yaml").read_text().replace("{game}", GAME))["kinds"]
    return {name: kinds[name] for name in KINDS}


def one_core_flags(folder: Path) -> list[str]:
    """The flags of a node that runs one of the loop's jobs at a time."""
    (file := folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 1, "memory_mb": 2_048, "gpus": []}))
    return ["--resources", str(file)]


def versions(node: NodeProcess, name: str) -> list[int]:
    """The numbers of the versions that the name has now, the oldest first. Empty while the cluster has no leader."""
    numbers, query = [], ""
    while True:
        status, page = node.request("GET", f"/files/{name}{query}")
        if status != 200:
            return []
        numbers += [version["version"] for version in page["versions"]]
        if page["cursor"] is None:
            return sorted(numbers)
        query = f"?cursor={page['cursor']}"


def download(node: NodeProcess, name: str, folder: Path) -> Path:
    fetched = p2pctl("files", "get", name, f"{folder}/", via=node)
    assert fetched.code == 0, fetched.err
    return folder


def win_rate(first: Path, second: Path) -> float:
    """Of the network in the folder `first`, in 1,000 games whose openings are always the same."""
    networks = load_model(first / "network.npz"), load_model(second / "network.npz")
    rng = np.random.default_rng(0)
    with threadpool_limits(1):
        score = match(load_rules(GAME), *networks, MATCH_PAIRS, simulations=MATCH_SIMULATIONS, rng=rng)
    return score.points / sum(score)
