"""The learner: vectorised game rules, batched search, and a network that improves by self-play."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from threadpoolctl import threadpool_limits

from examples.learner import train
from examples.learner.__main__ import main
from examples.learner.errors import Stopped
from examples.learner.game import GAMES, load_rules
from examples.learner.judging import POSITIONS, load_positions, match
from examples.learner.network import Network
from examples.learner.search import look_ahead
from examples.learner.selfplay import play
from examples.learner.stop import StopRequest
from examples.learner.training import learn
from tests.unit.examples.plain_rules import EMPTY_BOARDS, Position

pytestmark = [pytest.mark.usefixtures("one_thread"), pytest.mark.system]
both = pytest.mark.parametrize("game", GAMES)


@pytest.fixture
def one_thread() -> Iterator[None]:
    with threadpool_limits(1):
        yield


def plain_move(game: str, ply: int, move: int) -> int:
    """The learner's hex board is transposed after each move, and that of the plain rules is not."""
    return move if game == "connect_four" or ply % 2 == 0 else move % 5 * 5 + move // 5


@both
def test_rules_match_the_plain_rules(game: str) -> None:
    rules, rng = load_rules(game), np.random.default_rng(1)
    boards, positions = np.zeros((60, 2), np.uint64), [EMPTY_BOARDS[game]] * 60
    for ply in range(42):
        legal = rules.legal(boards)
        for allowed, position in zip(legal, positions, strict=True):
            assert {plain_move(game, ply, int(move)) for move in np.flatnonzero(allowed)} == position.moves().keys()
        moves = (legal * rng.random(legal.shape)).argmax(axis=1)
        boards, worth = rules.play(boards, moves)
        positions = [old.after(plain_move(game, ply, int(move))) for old, move in zip(positions, moves, strict=True)]
        assert [None if np.isnan(value) else -value for value in worth] == [position.result for position in positions]
        boards, positions = boards[np.isnan(worth)], [position for position in positions if position.result is None]
        if not positions:
            break
    assert not positions


@both
def test_a_mirrored_game_is_the_same_game(game: str) -> None:
    rules, rng = load_rules(game), np.random.default_rng(2)
    boards = np.zeros((40, 2), np.uint64)
    for _ in range(6):
        policy = (rules.legal(boards) * rng.random((len(boards), rules.moves))).astype(np.float32)
        there, theirs = rules.mirrored(boards, policy)
        assert ((theirs > 0) == rules.legal(there)).all()
        boards, worth = rules.play(boards, policy.argmax(axis=1))
        there, its_worth = rules.play(there, theirs.argmax(axis=1))
        np.testing.assert_array_equal(rules.mirrored(boards, policy)[0], there)
        np.testing.assert_array_equal(worth, its_worth)


@both
def test_known_positions_match_exhaustive_search(game: str) -> None:
    """Only positions with few free cells are checked. The solver produced the others in the same way."""
    rules, checked = load_rules(game), 0

    def worth(position: Position) -> int:
        """Return the value of the game for the player who has just moved."""
        if position.result is not None:
            return position.result
        best = -1
        for move in position.moves():
            best = max(best, worth(position.after(move)))
            if best == 1:
                break
        return -best

    lines = (POSITIONS / f"{game}.txt").read_text().splitlines()[1:]
    positions = load_positions(rules, game)
    assert positions is not None
    assert len(lines) == len(positions.boards) == 500
    for before, right in (line.split(":") for line in lines):
        moves = before.split()
        if len(moves) < {"connect_four": 30, "hex5": 16}[game]:
            continue
        position = EMPTY_BOARDS[game]
        for ply, move in enumerate(moves):
            position = position.after(plain_move(game, ply, int(move)))
        values = {move: worth(position.after(move)) for move in position.moves()}
        best = {move for move, value in values.items() if value == max(values.values())}
        assert best == {plain_move(game, len(moves), int(move)) for move in right.split()}
        checked += 1
        if checked == 5:
            break
    assert checked == 5


def test_the_search_takes_a_win_and_sees_a_loss() -> None:
    rules = load_rules("connect_four")
    three, elsewhere = 0b111, 0b11 << 14  # three in the first column, two in the third
    boards = np.array([[three, elsewhere], [elsewhere, three]], np.uint64)
    found = look_ahead(rules, Network(rules.inputs, rules.moves), boards, 200)
    assert found.tries.argmax(axis=1).tolist() == [0, 0]
    assert found.value[0] > 0.5
    assert found.tries.sum(axis=1).tolist() == [200, 200]


@both
def test_training_examples_record_the_winner(game: str) -> None:
    """The player who makes the last move wins, unless a full board is a draw."""
    rules = load_rules(game)
    lessons = play(rules, Network(rules.inputs, rules.moves), 20, simulations=8, rng=np.random.default_rng(3))
    moves = lessons.policy.argmax(axis=1)
    _boards, worth = rules.play(lessons.boards, moves)
    wins = worth == -1  # immediate wins that the search found
    assert wins.sum() >= 5
    assert (lessons.ended[wins] == 1).mean() > 0.5  # some were not played, because opening moves are random
    empty = (lessons.boards == 0).all(axis=1)
    assert empty.sum() == 20  # one per game


@both
def test_trained_network_beats_its_initial_version(game: str) -> None:
    rules, rng = load_rules(game), np.random.default_rng(4)
    network, first = (Network(rules.inputs, rules.moves, seed=4, hidden=64) for _ in range(2))
    lessons = play(rules, network, 250, simulations=12, rng=rng)
    before = learn(rules, network, lessons, steps=1, rng=rng)
    after = learn(rules, network, lessons, steps=60, rng=rng)
    assert after.value < before.value
    score = match(rules, network, first, 30, simulations=8, rng=rng)
    assert sum(score) == 60
    assert score.points > 36


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"ROUND": 20, "WINDOW": 2, "GAMES_A_STEP": 8, "MATCH_PAIRS": 4, "MATCH_SIMULATIONS": 4}.items():
        monkeypatch.setattr(train, name, value)


ORDER = ("train", "--game", "hex5", "--games", "70", "--simulations", "4", "--seed", "5")


@pytest.mark.usefixtures("small")
def test_resumed_training_produces_the_same_network(
    step: Callable[..., dict[str, Any]], job: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = step(*ORDER)
    assert result["games"] == 70
    assert sum(result["newest_against_first"].values()) == 8
    undisturbed = Network.load(job / "network.npz")
    assert json.loads((job / "progress.json").read_text())["percent"] == 100

    monkeypatch.setenv("P2P_CHECKPOINT_DIR", str(tmp_path / "checkpoints"))
    monkeypatch.setenv("P2P_OUTPUT_DIR", str(tmp_path / "outputs"))
    (tmp_path / "checkpoints").mkdir()
    (tmp_path / "outputs").mkdir()
    moves = iter(range(60))  # stop in the third round

    def told_to_stop(_: StopRequest) -> None:
        if next(moves, None) is None:
            raise Stopped(15)

    with monkeypatch.context() as patched:
        patched.setattr(StopRequest, "check", told_to_stop)
        assert main(ORDER) == 128 + 15
    assert [saved.name for saved in (tmp_path / "checkpoints").iterdir()] == ["000002"]
    assert step(*ORDER)["newest_accuracy"] == result["newest_accuracy"]
    resumed = Network.load(tmp_path / "outputs" / "network.npz")
    for ours, theirs in zip(resumed.weights, undisturbed.weights, strict=True):
        np.testing.assert_array_equal(ours, theirs)


@pytest.mark.usefixtures("small")
def test_a_checkpoint_that_cannot_be_read_is_named(
    refused: Callable[..., str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "checkpoints" / "000007").mkdir(parents=True)
    monkeypatch.setenv("P2P_CHECKPOINT_DIR", str(tmp_path / "checkpoints"))
    assert "the checkpoint 000007 cannot be read" in refused(*ORDER)


def test_unknown_game_is_rejected_by_name(refused: Callable[..., str]) -> None:
    assert "there is no game 'go'; choose from connect_four, hex5" in refused("train", "--game", "go")
