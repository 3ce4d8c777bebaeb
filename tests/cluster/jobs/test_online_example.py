"""The job file of `examples.online`, whose learner and players follow each other's folders."""

from __future__ import annotations

from pathlib import Path

import pytest

from examples.learner.network import Network
from examples.online.folders import NETWORK
from tests.support.cli import DONE, p2pctl
from tests.support.nodes import ROOT, node_offering

pytestmark = pytest.mark.campaign("variants")


def test_learner_trains_on_its_players_games_and_the_network_comes_home(tmp_path: Path) -> None:
    """The players need a model to start, and the learner needs a batch to finish, so files move in both directions."""
    with node_offering(tmp_path, {"cpus": 1, "memory_mb": 2_000}) as node:  # one of the three players fits
        file = ROOT / "examples/online/p2p.yaml"
        learner = p2pctl("submit", "--file", file, "--param", "game=hex5", "--param", "games=100", via=node).id
        job = node.wait_for(learner, "completed", "failed", "cancelled")
        assert job["state"] == "completed", job["error"]
        assert job["result"]["newest_accuracy"] > job["result"]["first_accuracy"]
        assert p2pctl("fetch", learner, tmp_path / "home", via=node).code == DONE
    assert Network.load(tmp_path / "home" / NETWORK).steps
