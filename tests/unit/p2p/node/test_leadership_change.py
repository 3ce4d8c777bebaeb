"""What a node does when it gains or loses leadership, apart from its dispatcher's work."""

from __future__ import annotations

from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from coordination.alerts import AlertBook
from coordination.events import EventBus
from p2p.node.leadership_change import LeadershipChange
from p2p.raft.driver import NotLeader


class Parts:
    """Fakes of the node's parts. `steps` records the calls to the dispatcher and the alert notifier."""

    def __init__(self, *, established: bool = True, cordoned: frozenset[str] = frozenset()) -> None:
        self.steps: list[str] = []
        self.read: Future[int] = Future()
        self.alerts = AlertBook(EventBus(first=1))
        driver: Any = SimpleNamespace(read_index=lambda: self.read, view=SimpleNamespace(established=established))
        dispatcher: Any = SimpleNamespace(
            begin_term=self._begin_term,
            end_term=lambda: self.steps.append("end_term"),
            maintenance=SimpleNamespace(cordoned=cordoned),
        )
        sender: Any = SimpleNamespace(on_leadership_lost=lambda: self.steps.append("lay_down"))
        leadership: Any = SimpleNamespace(wake_waiting=lambda: self.steps.append("opened"))
        self.change = LeadershipChange(
            driver, dispatcher, leadership, self.alerts, sender, lambda: 1_000, before_leading=AsyncMock()
        )

    async def _begin_term(self) -> None:
        self.steps.append("begin_term")


async def test_new_leader_clears_inherited_alerts_for_uncordoned_nodes() -> None:
    parts = Parts(cordoned=frozenset({"bad"}))
    for node in ("bad", "mended"):
        parts.change.on_cordoned(node, "it failed 5 jobs")
    await parts.change.on_lost()
    assert (parts.steps, parts.alerts.standing()) == (["lay_down", "end_term"], []), "they are the next leader's"
    parts.read.set_result(7)
    await parts.change.on_gained()
    assert parts.steps[2:] == ["begin_term", "opened"]
    assert parts.alerts.names("cordon") == {"node_cordoned:bad"}
    parts.change.on_cordoned("bad", "")
    assert parts.alerts.standing() == []


async def test_unconfirmed_leadership_raises_so_that_it_is_retried() -> None:
    parts = Parts(established=True)
    parts.read.set_exception(NotLeader("no majority answers"))
    with pytest.raises(NotLeader):
        await parts.change.on_gained()
    assert parts.steps == []


async def test_leader_deposed_meanwhile_does_not_begin_its_term() -> None:
    parts = Parts(established=False)
    parts.read.set_exception(NotLeader("another node leads"))
    await parts.change.on_gained()
    assert parts.steps == []
