"""``/package-settings`` lists what every live node has, and reveals no address."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.system.packages import fingerprints
from tests.unit.p2p.api.boxes import boxes


async def test_setting_is_shared_only_if_every_node_gives_it_to_the_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PIP_INDEX_URL", "https://node:hidden@packages.example/hidden")
    index = fingerprints.of_source("https://packages.example/hidden")
    async with boxes(tmp_path) as made:
        a, b = made.a, made.b
        a.cluster.ways = {"b": (b.address, ())}
        a.context.nodes = lambda: {name: {"state": "alive", "resources": {"cpus": 1}} for name in "ab"}
        body = (await a.ask("GET", "/package-settings")).body
        assert index in body["shared"] and "hidden" not in str(body)
        assert index not in (await a.ask("GET", "/package-settings?confined=1")).body["shared"]
        await b.stop()
        assert (await a.ask("GET", "/package-settings")).body == {"shared": []}
