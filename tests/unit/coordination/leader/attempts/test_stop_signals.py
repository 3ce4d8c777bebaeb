"""The signal of a cancellation reaches the workers, or the job keeps running."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coordination.errors import Refused
from coordination.jobs.features import CURRENT, EXTERNAL, STOP_SIGNALS
from coordination.leader.attempts import stop_signals
from tests.unit.coordination.leader.components.components_cluster import component
from tests.unit.coordination.leader.components.test_components_among_others import cluster  # noqa: F401


async def test_signal_needs_a_node_and_outlasts_the_leader(cluster):  # noqa: F811
    cluster.add_node("n")
    first, _ = await cluster.post(component("learner"), component("players", count=2))
    (other,) = await cluster.post({"command": ["run"]})
    await cluster.run_for(5)
    worker = cluster.workers["n"]
    worker.total = replace(worker.total, features=frozenset({EXTERNAL}))
    await cluster.run_for(1)
    with pytest.raises(Refused, match="external worker"):
        await stop_signals.note(cluster.dispatcher, first, "INT")

    worker.total = replace(worker.total, features=CURRENT | {STOP_SIGNALS})
    await cluster.run_for(1)
    await stop_signals.note(cluster.dispatcher, first, "INT")
    await cluster.dispatcher.operator.cancel([first], "operator", key="")
    await cluster.change_leader()
    described = await cluster.dispatcher.attempts.describe(list(worker.attempts))
    assert "stop_signal" not in described.pop((other, 1))
    assert [job["stop_signal"] for job in described.values()] == ["INT"] * 3
