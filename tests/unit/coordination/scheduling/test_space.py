"""Placement avoids nodes that are short of space for outputs."""

from __future__ import annotations

from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fit import PlannedNode, need_of
from coordination.scheduling.scoring import RoomScoring


def placed(free_mb: dict[str, int], jobs: int) -> list[str]:
    """Return the nodes chosen for `jobs` concurrent jobs."""
    candidates, need, found = Candidates(RoomScoring()), need_of('{"cpus":1.0}'), []
    candidates.free_bytes = lambda node: free_mb[node] << 20
    for name in free_mb:
        candidates.put(PlannedNode(name, 8000, 8000, 8000, [], {}, 8000, 8000, 8000, {}))
        candidates.open.add(name)
    for _ in range(jobs):
        found.append(min(candidates.candidates(need)).name)
        candidates.take(need, found[-1], ())
    return found


def test_job_goes_to_the_node_with_more_space() -> None:
    assert placed({"n1": 40, "n2": 140}, 1) == ["n2"]


def test_jobs_are_spread_only_while_space_is_short() -> None:
    assert placed({"n1": 140, "n2": 140}, 2) == ["n1", "n2"]
    assert placed({"n1": 5_000, "n2": 500_000}, 2) == ["n1", "n1"]
