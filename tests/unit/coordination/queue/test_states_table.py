"""The table of state transitions in docs/architecture.md matches the code. ``P2P_REGENERATE=1`` rewrites it."""

from __future__ import annotations

import os

from config.settings import ROOT
from coordination.jobs.states import FINISHED, JobState
from coordination.queue.state_machine import EDGES

PAGE = ROOT / "docs/architecture.md"
BEGIN, END = "<!-- states:begin -->", "<!-- states:end -->"


def drawn() -> str:
    rows = (f"| {old or '(new)'} | {new} | {why} |" for (old, new), why in EDGES.items())
    return "\n".join(["| from | to | when |", "|---|---|---|", *rows])


def test_documented_transitions_match_the_code() -> None:
    if not PAGE.exists():
        PAGE.write_text(f"# Architecture\n\n{BEGIN}\n{END}\n", encoding="utf-8")
    page = PAGE.read_text(encoding="utf-8")
    assert page.count(BEGIN) == page.count(END) == 1
    before, _, rest = page.partition(BEGIN)
    found, _, after = rest.partition(END)
    if os.environ.get("P2P_REGENERATE"):
        PAGE.write_text(f"{before}{BEGIN}\n{drawn()}\n{END}{after}", encoding="utf-8")
        return
    assert found.strip() == drawn(), "regenerate it with P2P_REGENERATE=1"


def test_every_state_is_reached_and_a_completed_job_can_only_be_queued_again() -> None:
    assert {new for _, new in EDGES} == set(JobState)
    assert {old for old, _ in EDGES if old is not None} == set(JobState) >= set(FINISHED)
    reopened = {new for old, new in EDGES if old == JobState.COMPLETED}
    assert reopened == {JobState.PENDING, JobState.WAITING}, "only by a retry after its outputs were lost"


def test_every_transition_has_a_description() -> None:
    assert all(EDGES.values())
