"""Invalid input gives a one-line error and exit code 2, and a stop signal stops a step promptly."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from examples.selfplay.__main__ import main
from examples.selfplay.errors import Stopped
from examples.selfplay.report import Report
from examples.selfplay.stop import PATIENCE_SECONDS, StopRequest
from tests.support.patience import HUNG

pytestmark = pytest.mark.system

ROOT = Path(__file__).resolve().parents[3]
Refused = Callable[..., str]


@pytest.mark.parametrize(
    ("argv", "words"),
    [
        pytest.param("play --game conect_four", ["--game", "did you mean connect_four?"], id="game"),
        pytest.param("play --games many", ["--games", "whole number", "'many'"], id="games-word"),
        pytest.param("play --games 0", ["--games", "between 1 and"], id="games-zero"),
        pytest.param("play --simulations 1.5", ["--simulations", "'1.5'"], id="simulations-fraction"),
        pytest.param("play --simulations 1000000000", ["--simulations", "1000000"], id="simulations-huge"),
        pytest.param("play --seed -1", ["--seed", "between 0 and"], id="seed-negative"),
        pytest.param("play --opening-plies x", ["--opening-plies"], id="plies"),
        pytest.param("evaluate --baseline-simulations 0", ["--baseline-simulations"], id="baseline"),
        pytest.param("evaluate --newest /nowhere/model.json", ["--newest", "/nowhere/model.json"], id="newest"),
        pytest.param("evaluate --window 201", ["--window"], id="window"),
        pytest.param("tournament --players mcts25", ["--players", "2 to 16"], id="one-player"),
        pytest.param("tournament --players mcts25,alphazero", ["--players", "'alphazero'", "mcts100"], id="player"),
        pytest.param("tournament --players mcts0,random", ["--players", "'mcts0'"], id="no-budget"),
        pytest.param("tournament --players random,random", ["--players", "twice"], id="same-player"),
        pytest.param("tournament --rounds 0", ["--rounds"], id="rounds"),
        pytest.param("play --bord hex5", ["--bord"], id="unknown-flag"),
        pytest.param("learn", ["train", "play"], id="unknown-step"),
        pytest.param("", ["STEP"], id="no-step"),
    ],
)
def test_invalid_flag_is_named_in_the_error(argv: str, words: list[str], refused: Refused) -> None:
    sentence = refused(*argv.split())
    assert all(word in sentence for word in words), sentence


@pytest.mark.parametrize("step", ["play", "evaluate", "tournament"])
def test_missing_openspiel_gives_an_install_hint(step: str, refused: Refused, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyspiel", None)
    assert "OpenSpiel is not installed: pip install open_spiel" in refused(step)


def test_a_folder_that_cannot_be_used_is_named(refused: Refused, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert str(tmp_path / "file") in refused("play", "--games=1", "--simulations=1", "--out", str(tmp_path / "file"))


@pytest.mark.parametrize("argv", [["--help"], ["play", "--help"], ["evaluate", "--help"], ["tournament", "--help"]])
def test_help_needs_no_openspiel(
    argv: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "pyspiel", None)
    with pytest.raises(SystemExit) as done:
        main(argv)
    assert done.value.code == 0
    assert "usage: selfplay" in capsys.readouterr().out


def test_main_restores_the_signal_handlers() -> None:
    before = signal.getsignal(signal.SIGTERM)
    assert main(["play", "--game=hex5", "--games=1", "--simulations=1"]) == 0
    assert signal.getsignal(signal.SIGTERM) is before


@contextmanager
def running(folder: Path, *argv: str) -> Iterator[subprocess.Popen[str]]:
    """Run a step in its own process, and kill it on exit if it is still running."""
    command = [sys.executable, "-m", "examples.selfplay", *argv]
    env = {**os.environ, "P2P_JOB_DIR": str(folder)}
    with subprocess.Popen(
        command, cwd=ROOT, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("step", ["play", "evaluate"])
def test_sigterm_lets_the_game_finish_and_keeps_the_count(step: str, job: Path, store: Path) -> None:
    with running(job, step, "--game=connect_four", "--games=50000", "--simulations=50") as process:
        assert process.stdout is not None and process.stderr is not None
        while not process.stdout.readline().startswith("game 1/"):
            pass
        process.send_signal(signal.SIGTERM)
        assert process.wait(timeout=HUNG) == 143
        assert process.stderr.read() == f"selfplay {step}: stopped by SIGTERM; a retry starts over\n"
    progress = json.loads((job / "progress.json").read_text())
    assert progress["stopped"] is True
    assert 1 <= progress["done"] < progress["total"] == 50000
    assert not (job / "result.json").exists()
    assert not store.exists()  # A partial run is not published, because its retry would count the same games again.


def test_sigterm_does_not_wait_for_the_end_of_a_long_game(job: Path) -> None:
    with running(job, "play", "--game=connect_four", "--games=2", "--simulations=20000") as process:
        assert process.stdout is not None
        process.stdout.readline()
        process.send_signal(signal.SIGTERM)
        assert process.wait(timeout=HUNG) == 143
    progress = json.loads((job / "progress.json").read_text())
    assert (progress["stopped"], progress["done"]) == (True, 0)


def test_stop_request_takes_effect_between_games_but_not_after_the_last(tmp_path: Path) -> None:
    stop = StopRequest()
    with (
        pytest.raises(Stopped),
        Report(tmp_path, kind="selfplay", game="hex5", total=2, stop=stop) as report,
    ):
        stop.request(signal.SIGTERM)
        report.advance("draw", {"draws": 1})
    progress = json.loads((tmp_path / "progress.json").read_text())
    assert (progress["stopped"], progress["done"], progress["draws"]) == (True, 1, 1)
    report.advance("draw", {"draws": 2})


def test_grace_period_starts_at_the_first_signal() -> None:
    now = 100.0
    stop = StopRequest(clock=lambda: now)
    stop.check()
    stop.check_patience()
    stop.request(signal.SIGTERM)
    stop.check_patience()
    with pytest.raises(Stopped):
        stop.check()
    now += PATIENCE_SECONDS * 0.9
    stop.request(signal.SIGINT)
    stop.check_patience()
    now += PATIENCE_SECONDS * 0.2
    with pytest.raises(Stopped) as stopped:
        stop.check_patience()
    assert stopped.value.signum == signal.SIGTERM
