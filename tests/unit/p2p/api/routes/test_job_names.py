"""``/job_names``: the search for jobs by name, and for a user's last job."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter
from __future__ import annotations

from urllib.parse import quote

import pytest

from coordination.reads import job_names
from tests.unit.p2p.api.team import Team, team  # noqa: F401

NAME = 'é "x"/ü'


async def test_search_finds_own_jobs_across_slices_and_skips_members(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def found(query: str) -> tuple[list[int], bool]:
        response = await team.do("ann", "GET", f"/job_names?{query}")
        return [job["number"] for job in response["jobs"]], response["complete"]

    monkeypatch.setattr(job_names, "SLICE", 1)
    await team.submit("ann", name=NAME)
    await team.submit("ann", name=NAME, array="1-3")
    await team.submit("ann", name="other")
    await team.do("ann", "POST", "/jobs", {"command": ["true"], "name": "child"}, P2P_From_Job="1")
    await team.submit("bob", name=NAME)
    assert await found(f"name={quote(NAME)}&mine=1") == ([2, 1], True)
    assert await found("name=child&mine=1") == ([7], True)
    assert await found("last=1&mine=1") == ([6], True)
    monkeypatch.setattr(job_names, "MOST_SLICES", 2)
    assert await found(f"name={quote(NAME)}") == ([8, 2], False)
