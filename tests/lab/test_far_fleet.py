"""The lab's sites, and the self-play fleet that runs across them. ``bench.far_fleet`` has that fleet's figures."""

from __future__ import annotations

import socket
import time

import pytest

from tests.lab.far_fleet import campaign, findings, records
from tests.lab.lab import Lab
from tests.lab.sites import Link, far_apart
from tests.lab.spec import Spec

ROUND_TRIP_SECONDS = 0.1


@pytest.mark.campaign("far-apart")
def test_host_returns_to_its_site_after_a_power_cut():
    with Lab([Spec(name="far", number=11)]) as lab:
        host = lab["far"]
        sites = {"here": [], "there": [host]}
        with far_apart(lab, sites, {("here", "there"): ROUND_TRIP_SECONDS}, links={host: Link(upload_megabits=1)}):
            host.cut_power()
            host.power_on()
            before = time.monotonic()
            with host.connect(lab.laptop.address, 22) as connection:
                assert time.monotonic() - before >= ROUND_TRIP_SECONDS  # load can only add to it
                assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 5) == b"cubic"
        host.connect(lab.laptop.address, 22).close()


@pytest.mark.campaign("far-apart")
def test_fleet_at_three_sites_keeps_every_game_and_continues_after_power_cuts(tmp_path):
    """An overloaded machine can cause elections, lost leases and idle GPUs, so only the benchmark judges those."""
    campaign.run(campaign.Plan(seconds=600, cut_every_seconds=150), tmp_path / "run")
    run = records.read(tmp_path / "run")
    assert findings.lost_games(run) == []
    completed = run.completed_self_play()
    players = [process for process in run.processes if completed.get(process.job) == process.attempt]
    assert {process.host for process in players if process.start > run.outages[0].boot} == set(run.hosts)
    assert len({process.model for process in players}) > 1
    leaders = {(event.fields["term"], event.fields["node"]) for event in run.events_named("LEADER_ELECTED")}
    assert len(leaders) == len(dict(leaders)) > 1, "the leader was replaced, and no term had two"
