"""The graph of the steps that are connected to a job."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.queue import commands as c
from coordination.reads import dependents
from coordination.reads.graph import MOST_STEPS
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading


class Leader(LocalLeader):
    async def submit(self, *jobs: dict[str, Any]) -> list[str]:
        bodies = [{"command": ["true"], **job} for job in jobs]
        return list((await self.dispatcher.submitter.submit(bodies, batch=True, key="", digest=""))["ids"])

    def graph(self, id: str) -> Any:
        return self.reader.graphs.around(id, self.reader.last_seq())


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as leader:
        yield leader


async def test_finished_pipeline_has_the_same_graph_from_every_step(leader: Leader) -> None:
    prepare, _, train, report = await leader.submit(
        {}, {"env": {"depends_on": "x"}}, {"array": 2, "from": {"data": "#0"}}, {"depends_on": ["#2:ended", "#0"]}
    )
    await leader.dispatcher.operator.cancel([prepare], "enough", key="")
    for id in (prepare, train, f"{train}.1", report):
        graph = leader.graph(id)
        assert [(step["id"], step["state"]) for step in graph["steps"]] == [
            (id, "cancelled") for id in (prepare, train, report)
        ]
        assert {(edge["from"], edge["to"], edge["when"], *edge["paths"]) for edge in graph["edges"]} == {
            (prepare, train, "completed", "data"),
            (train, report, "ended"),
            (prepare, report, "completed"),
        }
        assert (graph["steps"][1]["counts"]["cancelled"], graph["omitted"], graph["searched_all"]) == (2, 0, True)
    assert leader.graph("nothing") is None


async def test_graph_follows_new_and_deleted_steps(leader: Leader) -> None:
    first, gone = await leader.submit({}, {"depends_on": ["#0"]})
    assert len(leader.graph(first)["steps"]) == 2
    last, array = await leader.submit({"depends_on": [f"{gone}:ended"], "not_before": "+1h"}, {"array": 2})
    (of_member,) = await leader.submit({"depends_on": [f"{array}.2"]})
    await leader.dispatcher.operator.cancel([gone], "enough", key="")
    leader.apply(c.Prune(now := leader.clock.now_ms(), ("cancelled",), now + 1, -1, 10))
    assert [step["id"] for step in leader.graph(first)["steps"]] == [first]
    assert [step["state"] for step in leader.graph(last)["steps"]] == ["deleted", "waiting"]
    assert [step["id"] for step in leader.graph(array)["steps"]] == [array, of_member]


async def test_large_graph_is_cut_and_keeps_both_directions(leader: Leader) -> None:
    inputs = [f"#{n}" for n in range(100)]
    *_, focus, sibling, last = await leader.submit(
        *[{}] * 100, {"depends_on": inputs}, {"depends_on": inputs}, {"depends_on": ["#100"]}
    )
    graph = leader.graph(focus)
    shown = {step["id"]: step["omitted"] for step in graph["steps"]}
    assert len(shown) == MOST_STEPS and last in shown
    assert (graph["omitted"], shown[focus], shown[last]) == (103 - MOST_STEPS, 102 - len(shown.keys() - {sibling}), 0)


async def test_search_is_bounded_and_reads_each_job_once(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependents, "BLOCK", 10)
    monkeypatch.setattr(dependents, "MOST_READ", 20)
    first, *_ = await leader.submit(*[{}] * 44, {"depends_on": ["#0"]})
    seen = [(len(graph["steps"]), graph["searched_all"]) for graph in map(leader.graph, [first] * 3)]
    assert seen == [(1, False), (1, False), (2, True)]
    monkeypatch.setattr(dependents, "MOST_READ", 1)
    await leader.submit({"depends_on": [first]})
    assert len(leader.graph(first)["steps"]) == 3
