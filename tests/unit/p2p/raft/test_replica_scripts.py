"""Runs the cluster scripts in tests/data/raft and compares the output with their recorded transcripts.

``P2P_REGENERATE=1`` rewrites the transcripts. Review the diff like code. `tests.unit.p2p.raft.scripts` describes the
script format.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.unit.p2p.raft.scripts import Script, transcript

FOLDER = Path(__file__).parents[3] / "data" / "raft"
SCRIPTS = sorted(FOLDER.glob("*.txt"))
REGENERATE = os.environ.get("P2P_REGENERATE") == "1"


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_script_output_matches_its_transcript(path: Path) -> None:
    before, now = transcript(path)
    if REGENERATE:
        path.write_text(now, encoding="utf-8")
    else:
        assert now == before


def test_there_are_scripts() -> None:
    assert len(SCRIPTS) >= 60


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_every_script_has_a_comment_and_an_expectation(path: Path) -> None:
    lines = path.read_text(encoding="utf-8").splitlines()
    assert lines[0].startswith("# ")
    assert any(line.startswith("expect ") for line in lines)


WRONG = {
    "another leader": ("cluster 3\nelect n2\nexpect n3 leader\n", "n3 leader"),
    "a command too early": ("cluster 3\nelect n3\ndeliver n1->n2\n", "nothing from n1 to n2"),
    "a log that differs": ("cluster 2\npreset n1 1 1\nexpect n1 log 1 2\n", "n1 log"),
    "no agreement": ("cluster 3\npreset n1 1\nexpect agreement\n", "logs end differently"),
}


@pytest.mark.parametrize(("text", "why"), WRONG.values(), ids=WRONG)
def test_false_expectation_fails(text: str, why: str) -> None:
    with pytest.raises(AssertionError, match=why):
        Script().run(text)


def test_two_leaders_in_one_term_fail_any_script() -> None:
    script = Script()
    script.run("cluster 3\nelect n3\n")
    script.cluster.leaders[2] = "n1"
    with pytest.raises(AssertionError, match="two leaders of term 2"):
        script.run("crash n3\nelect n2\n")
