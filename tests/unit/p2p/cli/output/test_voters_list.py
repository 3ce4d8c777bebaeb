"""How `p2pctl cluster voters list` formats the leader's response."""

from __future__ import annotations

from typing import Any

import pytest

from p2p.cli.commands import cluster_requests
from p2p.cli.output import cluster as show
from p2p.cli.output import terminal

ROW = {"node": "b", "disk": "d" * 32, "state": "alive", "leads": False, "match_index": 90, "contact_age_seconds": 0.1}


@pytest.mark.parametrize(
    ("told", "said"),
    [
        ({"ready": True}, "alive "),
        ({"ready": False}, "alive, unfit"),
        ({"ready": False, "diverged": True}, "alive, another queue"),
        ({"ready": True, "diverged": True, "lost_entries": True}, "alive, lost entries"),
    ],
)
def test_voter_problem_is_shown_in_its_line(told: dict[str, Any], said: str) -> None:
    shown = show.voters(
        {
            "voters": [{**ROW, "node": "a", "leads": True}, ROW | told],
            "learners": [],
            "voter_target": 3,
            "term": 4,
            "last_index": 100,
            "autopilot": "nothing to do",
        }
    )
    lines = [
        line for block in shown for line in (terminal.aligned(block) if isinstance(block, terminal.Table) else [block])
    ]
    (line,) = (line for line in lines if line.startswith("b "))
    assert said in line
    assert "10" in line.split()
    assert any("2 voters survive no more failures than 1" in line for line in lines)


@pytest.mark.parametrize("tolerance", [{"failures": 0, "pending": True, "warning": "cannot survive yet"}, None])
def test_status_shows_the_leaders_fault_tolerance_warning(tolerance: dict[str, Any] | None) -> None:
    pages: dict[str, Any] = {
        "/admin/voters": {"fault_tolerance": tolerance} if tolerance else {},
        "/alerts": {"alerts": []},
    }
    status = cluster_requests.status(pages.__getitem__, {"node_id": "a", "leader_id": "a", "term": 1})
    assert ("cannot survive yet" in show.status(status)) == bool(tolerance)
