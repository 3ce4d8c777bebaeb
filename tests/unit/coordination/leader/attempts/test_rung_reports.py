"""Early stopping stops nothing, and warns, if it has no direction and the default is contradicted."""

from __future__ import annotations

import pytest

from coordination.errors import Refused
from coordination.jobs.experiments import direction
from coordination.leader.submitting import submission
from coordination.queue import commands as c
from tests.unit.coordination.leader.submitting.test_pipelines import Leader
from tests.unit.coordination.leader.test_new_leader import leading

RISING, FALLING = [1, 2, 3, 4, 5, 6], [6, 5, 4, 3, 2, 1]


@pytest.fixture
async def leader(tmp_path):
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


async def sweep(leader, rule, curves):
    """Reports one rung for each curve, and returns the indexes of the stopped runs and the record of the array."""
    (array,) = await leader.post({"array": len(curves), "stop_early": rule})
    stopped = []
    for index, curve in enumerate(curves, 1):
        job = f"{array}.{index}"
        leader.apply(c.Claim(leader.clock.now, "w", (c.Pick(leader.record(job)["number"], None),)))
        rungs = [c.Rung(n, float(min(curve[:n]))) for n in (2, 6) if n <= len(curve)]
        stopped += [index] * await leader.dispatcher.reports.reach_rungs(job, 1, rungs, direction.trend(curve))
        assert {rung["reports"] for rung in leader.record(job)["rungs"]} <= {2, 6}
    return stopped, leader.record(array)


@pytest.mark.parametrize(
    ("rule", "curves", "stopped", "why"),
    [
        pytest.param("ep_rew_mean", [[20, 20], [500, 500]], [], "the name ep_rew_mean suggests", id="name"),
        pytest.param("val", [[1, 2], [3, 4]], [], "val rises in 2 of 2 runs", id="rising"),
        pytest.param("val", [RISING, [9, 8]], [], "val rises in 1 of 2 runs", id="one run dips"),
        pytest.param("val", [[2, 1], [3, 4]], [], "val rises in 1 of 2 runs", id="too early to tell"),
        pytest.param("val", [[1, 1], [2, 2]], [2], None, id="flat"),
        pytest.param("val", [FALLING, [7, 9]], [2], None, id="one run diverges"),
        pytest.param("val", [[n + 6 for n in RISING], FALLING, [9, 8]], [3], None, id="the first run diverged"),
        pytest.param("val_loss", [[1, 2], [3, 4]], [2], None, id="loss"),
        pytest.param("val:min", [[1, 2], [3, 4]], [2], None, id="direction"),
        pytest.param("elo:min,after=2", [[1, 2], [3, 4]], [2], None, id="direction against the name"),
    ],
)
async def test_contradicted_default_stops_nothing_and_warns(leader, monkeypatch, rule, curves, stopped, why):
    monkeypatch.setattr(submission, "check_directions", lambda spec: None)  # an earlier release accepted ep_rew_mean
    found, array = await sweep(leader, rule, curves)
    assert (found, [why in warning for warning in array["warnings"]]) == (stopped, [True] if why else [])


async def test_invalid_trend_is_not_journaled(leader):
    with pytest.raises(Refused, match="from -1 to 1"):
        await leader.dispatcher.reports.reach_rungs("a.1", 1, [], "up")
