"""Invalid input gives a one-line error and exit code 2, and a stop signal stops the training promptly."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from examples.learner.__main__ import build_parser
from tests.support.patience import HUNG
from tests.support.repository import ROOT

pytestmark = pytest.mark.system

Refused = Callable[..., str]
WITHOUT_NUMPY = "import runpy, sys; sys.modules['numpy'] = None; runpy.run_module('examples.learner', None, '__main__')"


@pytest.mark.parametrize(
    ("argv", "words"),
    [
        pytest.param("plan --game conect_four", ["--game", "choose from connect_four"], id="game"),
        pytest.param("train --games many", ["--games", "whole number", "'many'"], id="games-word"),
        pytest.param("train --games 0", ["--games", "between 1 and"], id="games-zero"),
        pytest.param("train --simulations 1.5", ["--simulations", "'1.5'"], id="simulations-fraction"),
        pytest.param("train --seed -1", ["--seed", "between 0 and"], id="seed-negative"),
        pytest.param("train --bord hex5", ["--bord"], id="unknown-flag"),
        pytest.param("learn", ["train", "play"], id="unknown-step"),
        pytest.param("", ["STEP"], id="no-step"),
    ],
)
def test_invalid_flag_is_named_in_the_error(argv: str, words: list[str], refused: Refused) -> None:
    sentence = refused(*argv.split())
    assert all(word in sentence for word in words), sentence


@pytest.mark.parametrize("step", ["train", "plan", "play"])
def test_missing_numpy_gives_an_install_hint(step: str) -> None:
    command = [sys.executable, "-c", WITHOUT_NUMPY, step]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=HUNG, check=False)
    assert done.returncode == 2
    assert done.stderr.startswith(f"learner {step}: numpy is not installed; run `scripts/setup examples`")


def test_a_folder_that_cannot_be_used_is_named(refused: Refused, job: Path) -> None:
    job.write_text("")
    assert str(job) in refused("train", "--games=1", "--simulations=1")


def test_trainings_differ_by_default_and_retries_do_not(monkeypatch: pytest.MonkeyPatch) -> None:
    first = build_parser().parse_args(["train"]).seed
    monkeypatch.setenv("P2P_ATTEMPT", "2")
    assert build_parser().parse_args(["train"]).seed == first
    monkeypatch.setenv("P2P_JOB_ID", "job-2")
    assert build_parser().parse_args(["train"]).seed != first


def test_main_restores_the_signal_handlers(refused: Refused) -> None:
    before = signal.getsignal(signal.SIGTERM)
    refused("train", "--game=go")
    assert signal.getsignal(signal.SIGTERM) is before


def test_sigterm_stops_the_training_with_a_checkpoint(job: Path, tmp_path: Path) -> None:
    (checkpoints := tmp_path / "checkpoints").mkdir()
    command = [sys.executable, "-m", "examples.learner", "train", "--game=hex5", "--games=100000", "--simulations=1"]
    env = {**os.environ, "P2P_CHECKPOINT_DIR": str(checkpoints)}
    with subprocess.Popen(command, cwd=ROOT, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as run:
        try:
            assert run.stdout.readline().startswith("game 500 of")
            run.send_signal(signal.SIGTERM)
            assert run.wait(timeout=HUNG) == 143
        finally:
            run.kill()
        assert run.stderr.read() == "learner train: stopped by SIGTERM; a retry resumes from here\n"
    assert any(checkpoints.iterdir())
    assert not (job / "result.json").exists()
