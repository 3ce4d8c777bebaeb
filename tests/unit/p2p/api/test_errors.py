"""What callers are told of the errors of the layers below."""

from __future__ import annotations

import pytest

from p2p.api.server.errors import problem_of
from p2p.cluster.transport.gossip import GossipStopped
from p2p.raft.driver import Stopped


@pytest.mark.parametrize("error", [Stopped("this node stops"), GossipStopped("this node stops")], ids=type)
def test_a_node_that_stops_says_so_without_a_traceback(error: Exception, caplog: pytest.LogCaptureFixture) -> None:
    problem = problem_of(error)
    assert (problem.status, problem.detail, caplog.text) == (503, "this node stops", "")
