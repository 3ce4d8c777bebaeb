"""``p2pctl nodes`` names the nodes that are far or slow."""

from __future__ import annotations

from p2p.cli.output.queue import nodes


def node(state="alive", **network):
    return {"role": "worker", "state": state, "running_jobs": 0, **({"network": network} if network else {})}


def test_only_live_nodes_that_are_far_or_slow_get_a_line():
    listed = {
        "near": node(round_trip_seconds=0.02, download_mbps=900, upload_mbps=None),
        "unmeasured": node(),
        "dead": node("dead", round_trip_seconds=0.3),
        "tokyo": node(round_trip_seconds=0.25),
        "home": node(round_trip_seconds=0.08, download_mbps=9.61, upload_mbps=90),
    }
    assert nodes({"nodes": listed})[1:] == [
        "far from the leader: tokyo (250 ms), home (80 ms)",
        "every recent download was slow: home (9.6 Mbit/s)",
    ]
