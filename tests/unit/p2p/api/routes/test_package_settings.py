"""``/package-settings`` lists what every live node has, and reveals no address."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from p2p.system.packages import fingerprints
from p2p.worker.machine import default_python
from tests.support.patience import HUNG
from tests.unit.p2p.api.boxes import boxes


async def test_setting_is_shared_only_if_every_node_gives_it_to_the_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PIP_INDEX_URL", "https://node:hidden@packages.example/hidden")
    monkeypatch.setattr(default_python, "version", lambda *_: "3.9")
    index = fingerprints.of_source("https://packages.example/hidden")
    async with boxes(tmp_path) as made:
        a, b = made.a, made.b
        a.cluster.ways = {"b": (b.address, ())}
        a.context.nodes = lambda: {name: {"state": "alive", "resources": {"cpus": 1}} for name in "ab"}
        body = (await a.ask("GET", "/package-settings")).body
        assert {index, fingerprints.of_python("3.9")} <= set(body["shared"]) and "hidden" not in str(body)
        assert index not in (await a.ask("GET", "/package-settings?confined=1")).body["shared"]
        await b.stop()
        assert (await a.ask("GET", "/package-settings")).body == {"shared": []}


def test_default_python_is_found_behind_a_shim(tmp_path: Path) -> None:
    (shim := tmp_path / "python3").write_text(f'#!/bin/sh\nexec {os.path.realpath(sys.executable)} "$@"\n')
    shim.chmod(0o755)
    found = default_python.version({"HOME": str(tmp_path), "PATH": str(tmp_path)}, None, HUNG)
    assert found == f"3.{sys.version_info.minor}"
