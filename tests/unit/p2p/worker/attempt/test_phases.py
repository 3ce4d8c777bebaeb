"""The table of phases in docs/internals/runner.md matches the code. ``P2P_REGENERATE=1`` rewrites it."""

import os

import pytest

from config.settings import ROOT
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import EDGES, Phase

PAGE = ROOT / "docs/internals/runner.md"
BEGIN, END = "<!-- phases:begin -->", "<!-- phases:end -->"


def test_documented_transitions_match_the_code():
    rows = (f"| {old} | {new} | {why} |" for (old, new), why in EDGES.items())
    table = "\n".join(["| from | to | when |", "|---|---|---|", *rows])
    before, _, rest = PAGE.read_text(encoding="utf-8").partition(BEGIN)
    found, _, after = rest.partition(END)
    if os.environ.get("P2P_REGENERATE"):
        PAGE.write_text(f"{before}{BEGIN}\n{table}\n{END}{after}", encoding="utf-8")
        return
    assert found.strip() == table, "regenerate it with P2P_REGENERATE=1"


def test_an_attempt_can_end_in_every_phase():
    assert {old for old, new in EDGES if new is Phase.ENDED} == set(Phase)


def test_impossible_transition_is_an_assertion():
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({}), directory="", phase=Phase.ENDED)
    with pytest.raises(AssertionError, match="ended -> running"):
        job.enter(Phase.RUNNING)
    assert job.ended
