"""Translation of the lower layers' errors into responses."""

from __future__ import annotations

import pytest

from p2p.api.server.errors import problem_of
from p2p.cluster.transport.gossip import GossipStopped
from p2p.raft.driver import Stopped


@pytest.mark.parametrize("error", [Stopped("this node stops"), GossipStopped("this node stops")], ids=type)
def test_stopping_node_gives_503_without_a_traceback(error: Exception, caplog: pytest.LogCaptureFixture) -> None:
    problem = problem_of(error)
    assert (problem.status, problem.detail, caplog.text) == (503, "this node stops", "")
