"""What a starting node reports about attempts that it has no record of yet."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from p2p.monitoring.status.node_status import NodeStatus


def runs(*, worker: Any, takes_jobs: bool = True) -> bool | None:
    """Return whether the node reports an unknown attempt as running."""
    node: Any = SimpleNamespace(
        node_info=SimpleNamespace(worker=lambda: worker),
        settings=SimpleNamespace(worker=takes_jobs),
        dispatcher=SimpleNamespace(leases=SimpleNamespace(by_job={})),
    )
    return NodeStatus.attempt_runs(node, "job", 1)


@pytest.mark.parametrize("restored", [None, False], ids=["no worker yet", "runner not queried yet"])
def test_starting_node_reports_that_it_does_not_know_what_it_runs(restored: bool | None) -> None:
    """A client that follows a log would take False to mean that the job has finished."""
    workplace = SimpleNamespace(jobs={})
    assert runs(worker=None if restored is None else SimpleNamespace(allocations=workplace, restored=restored)) is None


def test_node_without_a_worker_reports_that_nothing_runs() -> None:
    assert runs(worker=None, takes_jobs=False) is False
