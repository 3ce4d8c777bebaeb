"""Stored lanes name a feature for most fields of their jobs."""

import json

import pytest

from coordination.jobs.features import BASIC, CURRENT_RUNNER, EXTERNAL, NODE, TRAITS
from coordination.migrations import lanes
from tests.unit.coordination.jobs.test_features import NODE_JOBS, leader  # noqa: F401 - a fixture


@pytest.mark.parametrize("name", NODE_JOBS)
async def test_every_node_satisfies_a_stored_name_and_no_external_worker_does(leader, name):  # noqa: F811
    leader.submit("a", requires=json.dumps({"features": ["files", name]}))
    assert await leader.claim("script", frozenset({*BASIC, EXTERNAL, name}) - {NODE}) == []
    assert await leader.claim("n1", frozenset({NODE, CURRENT_RUNNER, *BASIC, *TRAITS.values()})) == ["a"]


async def test_stored_lane_equals_that_of_the_same_job_today(leader):  # noqa: F811
    """A cached array whose members keep failing is recognised by its lane."""
    (job,) = await leader.post({"cache": True, "stdin": "", "outputs": "out"})
    today = leader.reader.stored.find(job).job.requires
    stored = today.replace(f'["{NODE}","stdin"]', '["cache","snapshots","stdin"]')
    assert stored != today and lanes.upgraded(stored) == lanes.upgraded(today) == today
