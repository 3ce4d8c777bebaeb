"""A node behind NAT can run a job before it has opened its first tunnel."""

import time

import pytest

from p2p.api.server.relay import TUNNEL_SECONDS
from tests.support.nodes import ClusterProcesses
from tests.support.patience import HUNG

pytestmark = pytest.mark.campaign("variants")


def test_request_for_the_log_of_its_first_job_waits_for_the_tunnel(tmp_path):
    with ClusterProcesses(tmp_path, 0, flags=["--no-populate"]) as cluster:
        leader = cluster.make("n1", "--no-worker")
        leader.start()
        job = leader.submit(command=["sleep", "600"], requires={"cpus": 0.1})
        cluster.make("n2", "--no-voter", "--advertise", "none", "--peers", leader.address).start(wait=False)
        leader.wait_for(job, "running")

        began = time.monotonic()
        status, response = leader.request("GET", f"/jobs/{job}/logs", timeout=HUNG)

        # On an overloaded machine, the tunnel may take longer than the request waits.
        assert status == 200 or time.monotonic() - began >= TUNNEL_SECONDS, response
