"""``/withheld-variables`` lists names, and never a value."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.p2p.api.boxes import boxes


async def test_names_of_each_node_are_listed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("DATABASE_URL", "NCCL_DEBUG", "ODD_\udcff"):
        monkeypatch.setenv(name, "made-up")
    async with boxes(tmp_path) as made:
        a, b = made.a, made.b
        a.cluster.ways = {"b": (b.address, ())}
        a.context.nodes = lambda: {name: {"state": "alive", "resources": {"cpus": 1}} for name in "ab"}
        body = (await a.ask("GET", "/withheld-variables")).body
        for node in "ab":
            assert {"DATABASE_URL", "NCCL_DEBUG", "HOME", "PATH"} & set(body["nodes"][node]) == {"DATABASE_URL"}
        assert "made-up" not in str(body) and not body["unreachable"]
        await b.stop()
        body = (await a.ask("GET", "/withheld-variables")).body
        assert (list(body["nodes"]), body["unreachable"]) == (["a"], ["b"])
