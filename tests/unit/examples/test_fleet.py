"""The steps of the shipped loop, and its ratings."""

import json
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest

from examples.learner import ladder
from examples.learner.elo import expected_score
from examples.learner.fleet import main
from examples.learner.network import Network

SMALL = ("--games", "10", "--simulations", "4")


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def put(file, folder):
    Path(folder).mkdir(parents=True, exist_ok=True)
    return Path(shutil.move(file, folder))


@pytest.mark.parametrize("elo", [-200, 0, 170, 480])
def test_rating_finds_the_true_strength(elo):
    games, rng = 5_000, np.random.default_rng(1)
    win_rates = {rung: rng.binomial(games, expected_score(elo - rung)) / games for rung in (0, 150, 300)}
    assert ladder.rating(win_rates, games) == pytest.approx(elo, abs=15)


def test_lucky_promotions_of_equal_networks_do_not_raise_the_rating(tmp_path):
    games, rng, network = 500, np.random.default_rng(1), Network(2, 2, hidden=2)
    ladder.add(tmp_path, network, elo=0)
    for _ in range(50):
        rates = {rung: rng.binomial(games, 0.5 if rung else 0.9) / games for rung in ladder.rungs(tmp_path)}
        ladder.add(tmp_path, network, elo=(elo := ladder.rating(rates, games)))
    assert len(ladder.rungs(tmp_path)) == 2
    assert elo == pytest.approx(max(ladder.rungs(tmp_path)), abs=50)


def test_ladder_keeps_only_its_highest_rungs(tmp_path):
    for elo in range(0, 1_001, 50):
        ladder.add(tmp_path, Network(2, 2, hidden=2), elo=elo)
    assert list(ladder.rungs(tmp_path)) == [600, 700, 800, 900, 1_000]


def test_tournament_continues_the_previous_ladder(job):
    for folder in ("best", "previous/ladder"):
        Path(folder).mkdir(parents=True)
    network = Network(50, 25, seed=3)
    network.save(Path("best/network.npz"))
    ladder.add(Path("previous/ladder"), network, elo=700)
    assert main(["tournament", *SMALL]) == 0
    assert json.loads((job / "result.json").read_text())["elo"] == 700, "a network draws with itself"
    assert list(ladder.rungs(Path("ladder"))) == [700]


@pytest.mark.parametrize("kept_bytes", [0, 100])
def test_training_names_a_corrupt_batch(kept_bytes, capsys):
    assert main(["selfplay", *SMALL]) == 0
    file = put("games.npz", "games/00000007")
    file.write_bytes(file.read_bytes()[:kept_bytes])
    assert main(["training", "--steps", "1"]) == 2
    assert "cannot read games/00000007/games.npz" in capsys.readouterr().err


def test_foreign_files_in_place_of_a_network_are_no_fresh_start(capsys):
    Path("weights.pt").touch()
    put("weights.pt", "best")
    assert main(["selfplay", *SMALL]) == 2
    assert "cannot read best/network.npz" in capsys.readouterr().err


def test_missing_package_says_what_to_install(monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "threadpoolctl", None)
    assert main(["selfplay", *SMALL]) == 2
    assert "threadpoolctl is not installed; run `scripts/setup examples`" in capsys.readouterr().err
