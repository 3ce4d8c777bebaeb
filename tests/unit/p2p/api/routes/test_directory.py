"""``/directory`` reports a missing directory only if every live node has responded."""

from __future__ import annotations

from pathlib import Path

from tests.unit.p2p.api.boxes import boxes


async def test_directory_is_missing_only_if_no_node_may_have_it(tmp_path: Path) -> None:
    async with boxes(tmp_path) as made:
        a, b = made.a, made.b
        a.cluster.ways = {"b": (b.address, ())}
        a.context.nodes = lambda: {name: {"state": "alive", "resources": {"cpus": 1}} for name in "ab"}
        assert (await a.ask("GET", f"/directory?path={tmp_path}")).body == {"exists": True}
        assert b.asked == []
        assert (await a.ask("GET", "/directory?path=/absent")).body == {"exists": False}
        await b.stop()
        assert (await a.ask("GET", "/directory?path=/absent")).body == {"exists": None}
