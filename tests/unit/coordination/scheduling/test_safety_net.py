"""A job that fits, and that a faulty index hides, is placed by the slow path after 30 seconds, with an alert."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from config.settings import build
from coordination.alerts import AlertBook
from coordination.scheduling.candidates import Candidates
from coordination.scheduling.safety_net import OVERDUE_MS, REPORTED_MS
from coordination.scheduling.shelves import Shelf
from p2p.monitoring.alerting.health_monitor import HealthMonitorLoop
from tests.unit.coordination.leader.placing.test_rounds import Workers
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.scheduling.test_planner import GPU, WHOLE, PlannedCluster
from tests.unit.coordination.scheduling.virtual_cluster import SECOND, box, need

OVERDUE = OVERDUE_MS // SECOND


@pytest.fixture(params=["shelves", "candidates"])
def faulty_index(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """From now on, one of the two indexes finds nothing."""
    owner, method = (Shelf, "following") if request.param == "shelves" else (Candidates, "best")
    monkeypatch.setattr(owner, method, lambda *_: None)


def wait(cluster: PlannedCluster, seconds: int) -> dict[int, str]:
    """Runs one round per second, and returns the placements."""
    placed = {}
    for _ in range(seconds):
        placed |= cluster.places()
        cluster.now += 1
    return placed


@pytest.mark.usefixtures("faulty_index")
def test_hidden_jobs_are_placed_in_order_after_30_seconds() -> None:
    cluster = PlannedCluster(box("n", gpus=2))
    cluster.jobs(need(gpus=9), priority=99)  # it is first in line, but fits nowhere
    cluster.jobs(need(gpus=1, cpus=2), priority=40)
    urgent = cluster.jobs(GPU, 2, priority=50)
    assert wait(cluster, OVERDUE) == {}
    assert wait(cluster, 1) == dict.fromkeys(urgent, "n")


@pytest.mark.usefixtures("faulty_index")
@pytest.mark.parametrize(("change", "restarts"), [({"cpus": 0}, True), ({"waits": False}, False)])
def test_time_restarts_when_the_job_stops_fitting_but_not_between_claims(change: Any, restarts: bool) -> None:
    cluster = PlannedCluster(box("n", gpus=1), box("cpu"))
    (job,) = cluster.jobs(GPU)
    wait(cluster, 10)
    cluster.free("n", **change)
    wait(cluster, 1)
    cluster.free("n")
    assert wait(cluster, OVERDUE if restarts else OVERDUE - 11) == {}
    assert wait(cluster, 1) == {job: "n"}


@pytest.mark.usefixtures("faulty_index")
def test_every_lane_is_checked_when_a_round_can_check_only_a_few(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coordination.scheduling.safety_net.MAX_CHECKS", 4)
    cluster = PlannedCluster(box("a"), box("b"))
    for n in range(10):
        cluster.jobs(need(cpus=99 + n))
    (gang,) = cluster.jobs(need(nodes=2, avoid=["a"]))
    assert wait(cluster, OVERDUE + 6) == {gang: "a b"}


def test_slow_path_respects_reservations() -> None:
    cluster = PlannedCluster(box("n", gpus=4))
    cluster.runs("n", GPU)
    (large,) = cluster.jobs(WHOLE)
    cluster.jobs(GPU)
    assert wait(cluster, 2 * OVERDUE) == {}
    assert set(cluster.reserved) == {large}


@pytest.mark.usefixtures("faulty_index")
async def test_slow_placement_raises_an_alert_for_an_hour(tmp_path: Path) -> None:
    async with leading(Workers(str(tmp_path / "state.db"))) as leader:
        dispatcher, book = leader.dispatcher, AlertBook(leader.bus)
        unused: Any = None
        operations = leader.operations()
        settings = build(
            {"node_id": "n", "host": "127.0.0.1", "data_dir": "d", "reaper": {"stuck_job_threshold_seconds": 9_999}}
        )
        health = HealthMonitorLoop(operations, dispatcher, book, leader.bus, *[unused] * 3, settings)

        async def alerts() -> list[dict[str, Any]]:
            await health._look_at_jobs({"pending": 0, "active_workers": 1, "failed_hour": 0}, leader.clock.now)
            return book.standing()

        leader.submit("hidden")
        claim = leader.claim(box("w"), wait=3_600)
        await leader.parked(1)
        assert await alerts() == []
        leader.clock.advance(OVERDUE_MS)
        await dispatcher.placement.tick()
        assert await leader.given(claim) == ["hidden"]
        (alert,) = await alerts()
        assert (alert["alert"], alert["severity"]) == ("slow_placement", "warning")
        assert alert["message"].startswith("the scheduler overlooked 1 job for 30 s")
        assert alert["message"].endswith("p2pctl job hidden --json")
        leader.clock.advance(REPORTED_MS)
        assert await alerts() == []
