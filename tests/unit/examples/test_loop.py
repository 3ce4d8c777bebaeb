"""The training loop as jobs: its plan, and how each step uses the outputs of earlier ones."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coordination.jobs.job import JobSpec
from examples.learner import iteration
from examples.learner.__main__ import main
from examples.learner.game import load_rules
from examples.learner.judging import gauntlet
from examples.learner.network import Network

pytestmark = pytest.mark.system

Run = Callable[..., dict[str, Any]]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs a step with `given` as its input folder and `left` as its output folder."""

    def run(given: Path, left: Path, *words: str) -> dict[str, Any]:
        for name, folder in ("P2P_JOB_DIR", tmp_path / f"job-{left.name}"), ("P2P_OUTPUT_DIR", left):
            folder.mkdir(parents=True, exist_ok=True)
            monkeypatch.setenv(name, str(folder))
        assert main([words[0], "--game", "hex5", "--earlier", str(given), *words[1:]]) == 0
        result: dict[str, Any] = json.loads((tmp_path / f"job-{left.name}" / "result.json").read_text())
        return result

    return run


def turn(run: Run, tmp_path: Path, number: int, *last: str) -> dict[str, Any]:
    """Run one iteration as its jobs would, each with the outputs of its dependencies in subfolders."""
    given, earlier = tmp_path / f"given-{number}", tmp_path / f"improved-{number - 1}"
    given.mkdir()
    if number > 1:
        shutil.copytree(earlier, given / "before")
    for part in "1", "2":
        run(earlier, given / "games" / part, "play", "--games", "40", "--simulations", "8", "--part", part)
    return run(given, tmp_path / f"improved-{number}", "improve", *last)


@pytest.mark.campaign("variants")
def test_network_improves_over_iterations(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(iteration, "SIMULATIONS", 4)
    monkeypatch.setattr(iteration, "GAMES_A_STEP", 3)
    (tmp_path / "improved-0").mkdir()
    told = [turn(run, tmp_path, number, *(["--last"] if number == 3 else [])) for number in (1, 2, 3)]
    assert [report["turn"] for report in told] == [1, 2, 3]
    assert [report["games"] for report in told] == [80, 160, 240]
    last = told[-1]
    assert last["elo"] > 0
    assert json.loads((tmp_path / "job-improved-3/progress.json").read_text())["policy_loss"] > 0
    assert last["versions"] == 1 + sum(report["promoted"] for report in told) > 1
    assert last["ratings"][0]["version"] == 0
    score = last["newest_against_first"]
    assert score["wins"] > score["losses"]
    # A step's output depends only on its seed and its inputs.
    again = tmp_path / "again"
    run(tmp_path / "given-2", again, "improve")
    ours, theirs = (Network.load(folder / "trained.npz") for folder in (again, tmp_path / "improved-2"))
    for actual, other in zip(ours.weights, theirs.weights, strict=True):
        np.testing.assert_array_equal(actual, other)


def test_iteration_continues_from_a_separate_state_input(run: Run, tmp_path: Path) -> None:
    """The populator passes the input `state` to every iteration but the first."""
    for number in (1, 2):
        games, state = tmp_path / f"games-{number}", tmp_path / f"state-{number - 1}"
        words = ["--state", str(state)]
        told = run(tmp_path / "nothing", games / "1", "play", "--games", "20", "--simulations", "4", *words)
        assert told["turn"] == number
        told = run(games, tmp_path / f"state-{number}", "improve", *words)
        assert (told["turn"], told["games"]) == (number, 20 * number)


def test_a_network_that_is_no_better_is_not_promoted() -> None:
    rules = load_rules("hex5")
    same = Network(rules.inputs, rules.moves, seed=1)
    promoted, score = gauntlet(rules, same, same, simulations=2, rng=np.random.default_rng(1))
    assert not promoted
    assert sum(score) >= 40


def test_the_plan_is_a_file_of_jobs(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["plan", "--game", "hex5", "--turns", "3", "--players", "4", "--games", "100"]) == 0
    jobs = json.loads(capsys.readouterr().out)["jobs"]
    for job in jobs:
        JobSpec.model_validate(job, strict=False, context={"now": 0.0, "local": True})
    assert [job["depends_on"] for job in jobs] == [[], ["#0"], ["#1"], ["#1", "#2"], ["#3"], ["#3", "#4"]]
    assert len({job["unique_key"] for job in jobs}) == 6
    assert ["--last" in job["command"] for job in jobs] == [False] * 5 + [True]


def test_step_without_games_is_an_error(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["improve", "--game", "hex5", "--earlier", str(tmp_path)]) == 2
    assert capsys.readouterr().err == "learner improve: there are no games to learn from\n"
