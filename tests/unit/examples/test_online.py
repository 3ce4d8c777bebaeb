"""The learner and the players of `examples.online`, in one shared folder."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from examples.learner.errors import ExampleError
from examples.learner.network import Network
from examples.learner.selfplay import Lessons
from examples.online import learn, play
from examples.online.folders import GAMES, NETWORK, State, batches
from tests.support.cli import environment
from tests.support.patience import HUNG

BATCH = 4  # games


@pytest.fixture(autouse=True)
def shared_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("examples.learner.training.BATCH", 8)


def resume(total: int = 1000):
    return learn.resume("hex5", seed=1, total=total)


def plays(player: str = "0") -> bool:
    return play.play_batch(State.load(), player, games=BATCH, simulations=2)


def test_fast_player_waits_for_the_learner() -> None:
    state, network = resume()
    assert [plays() for _ in range(3)] == [True, True, False]
    assert plays("1"), "another player has its own allowance"
    learn.train_round(state, network)
    assert plays()
    assert [batch.number for batch in batches("0")] == [3], "the learned batches are deleted"


def test_fast_learner_takes_steps_only_for_new_games() -> None:
    state, network = resume()
    for _ in range(3):
        plays()
        assert [learn.train_round(state, network) for _ in range(2)] == [True, False]
    assert (state.games, Network.load(NETWORK).steps) == (3 * BATCH, 3 * BATCH // learn.GAMES_A_STEP)


def test_learner_keeps_a_bounded_window_of_games(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(learn, "WINDOW", 2 * BATCH)
    state, network = resume()
    for _ in range(4):
        plays()
        learn.train_round(state, network)
    assert [Lessons.load(file).games for file in learn.REPLAY.iterdir()] == [BATCH, BATCH]


def test_restarted_learner_continues_and_counts_no_game_twice() -> None:
    state, network = resume()
    plays()
    learn.train_round(state, network)
    plays()
    state, network = resume()
    learn.train_round(state, network)
    assert (state.games, network.steps) == (2 * BATCH, 2 * BATCH // learn.GAMES_A_STEP)
    with pytest.raises(ExampleError, match="--game hex5 --seed 1"):
        learn.resume("connect_four", seed=1, total=1000)


def test_player_that_lost_its_files_continues_after_its_last_learned_batch() -> None:
    state, network = resume()
    plays()
    learn.train_round(state, network)
    for file in GAMES.iterdir():
        file.unlink()
    assert plays() and learn.train_round(state, network)


@pytest.mark.system
def test_programs_finish_without_a_cluster(tmp_path: Path) -> None:
    commands = [f"play --player {player} --players 50 --simulations 2" for player in (0, 1)]
    processes = [
        subprocess.Popen(
            [sys.executable, "-m", *f"examples.online.{command}".split()],
            env=environment() | {"P2P_JOB_DIR": str(tmp_path)},
        )
        for command in (*commands, "learn --game hex5 --games 60")
    ]
    try:
        assert [process.wait(HUNG) for process in processes] == [0, 0, 0]
    finally:
        for process in processes:
            process.kill()
            process.wait()
    assert json.loads((tmp_path / "result.json").read_text())["games"] == 60
