"""What a node says of itself before it knows."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from p2p.status.node_status import NodeStatus


def runs(*, worker: Any, takes_jobs: bool = True) -> bool | None:
    """Whether the node says that an attempt runs there of which it has heard nothing."""
    node: Any = SimpleNamespace(
        node_info=SimpleNamespace(worker=lambda: worker),
        settings=SimpleNamespace(worker=takes_jobs),
        dispatcher=SimpleNamespace(leases=SimpleNamespace(by_job={})),
    )
    return NodeStatus.attempt_runs(node, "job", 1)


@pytest.mark.parametrize("restored", [None, False], ids=["no workplace yet", "the runner was not asked yet"])
def test_a_node_that_is_starting_does_not_know_yet_what_it_runs(restored: bool | None) -> None:
    """Who follows a log would take a no for the job's end."""
    workplace = SimpleNamespace(jobs={})
    assert runs(worker=None if restored is None else SimpleNamespace(allocations=workplace, restored=restored)) is None


def test_a_node_that_runs_no_jobs_knows_that_it_does_not() -> None:
    assert runs(worker=None, takes_jobs=False) is False
