"""Real nodes share a URL input, and delete it on request."""

from __future__ import annotations

import socket

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.unit.p2p.worker.inputs.test_remote_inputs import Server, server  # noqa: F401 - a fixture

pytestmark = pytest.mark.campaign("variants")

URL = "http://data.example/model"


def test_worker_without_internet_gets_a_url_from_a_node_that_runs_no_jobs(tmp_path, server: Server):  # noqa: F811
    with socket.socket() as closed, ClusterProcesses(tmp_path, 1, flags=["--no-populate"], settings=QUICK) as cluster:
        closed.bind(("127.0.0.1", 0))  # each node has a proxy, and this one refuses connections
        (leader,) = cluster.all
        leader.flags.append("--no-worker")
        leader.environment = {"http_proxy": server.url, "no_proxy": "127.0.0.1"}
        first, second = (cluster.make(name, "--no-voter", "--peers", cluster.peers()) for name in "ab")
        for worker in (first, second):
            worker.environment = {"http_proxy": f"http://127.0.0.1:{closed.getsockname()[1]}", "no_proxy": "127.0.0.1"}
        cluster.start()
        wait_until(lambda: all(len(node.request("GET", "/nodes")[1]["nodes"]) == 3 for node in cluster.all))

        submit = ("submit", "--wait", "--max-attempts", 1, "--cpus", 1, "--input", f"model={URL}")
        for name in "ba":
            done = p2pctl(*submit, "--node", name, "--", "sh", "-c", "cat model; echo $MKL_NUM_THREADS", via=leader)
            assert done.out.strip() == "first1", done.err
        assert server.answered[200] == 1

        assert "p2pctl nodes clean --caches" in p2pctl("files", "usage", via=leader).out
        wait_until(lambda: "caches remain" not in p2pctl("nodes", "clean", "--caches", "b", via=leader).out)
        assert not any((second.data / "files/cache").iterdir())
        assert any((first.data / "files/cache").iterdir())
