"""When the demo kills a node. The cluster is a fake whose turns complete one at each request."""

from __future__ import annotations

import io
from pathlib import Path
from types import SimpleNamespace

import pytest
from rich.console import Console

from examples.demo import __main__ as demo
from examples.demo.cluster import Cluster, Json


class FakeCluster(Cluster):
    """Survives a failure from turn `tolerant_from` on."""

    def __init__(self, tolerant_from: int) -> None:
        super().__init__(Path())
        self.turn, self.killed_at = 0, None
        self._tolerant_from = tolerant_from
        self._nodes = {"box-1": SimpleNamespace(kill=self._kill, wait=lambda: None)}  # type: ignore[dict-item]

    def _kill(self) -> None:
        assert self.killed_at is None
        self.killed_at = self.turn

    def ask(self, path: str, body: Json | None = None, *, key: str = "") -> Json:
        if path.startswith("/jobs/"):
            self.turn += 1
            return {"state": "completed", "result": {}}
        failures = int(self.turn >= self._tolerant_from)
        return {"leader": "box-1", "leader_id": "box-1", "fault_tolerance": {"failures": failures}}


@pytest.mark.parametrize(("tolerant_from", "killed_at"), [(0, 3), (5, 5), (99, None)])
def test_leader_is_killed_only_when_the_cluster_can_survive_it(
    tolerant_from: int, killed_at: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(demo, "LOOK_SECONDS", 0.0)
    monkeypatch.setattr(demo, "AWAY_SECONDS", float("inf"))
    monkeypatch.setattr(demo.Demo, "_tell_turn", lambda *_: None)
    cluster, printed = FakeCluster(tolerant_from), io.StringIO()
    assert demo.Demo(cluster, Console(file=printed), {}).watch(list("abcdef"), float("inf"))
    assert cluster.killed_at == killed_at
    assert ("no node was killed" in printed.getvalue()) == (killed_at is None)
