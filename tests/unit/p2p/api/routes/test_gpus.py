"""``/gpus`` gathers the GPUs of all nodes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.unit.p2p.api.boxes import Box, boxes

KNOWN = {"uuid": "G", "model": "H100", "memory_mb": 80_000, "why": None}


def with_gpu(box: Box, state: str) -> None:
    row = {**KNOWN, "index": 0, "used_mb": 0, "utilization": 0.0, "state": state, "jobs": [], "strangers": []}
    box.context.gpus = lambda: [row]


def member(state: str = "alive", gpus: int = 1) -> dict[str, Any]:
    return {"state": state, "gpu_free_gb": None, "resources": {"gpus": [KNOWN] * gpus}}


async def test_gpus_of_all_nodes_are_listed_and_unreachable_nodes_named(tmp_path: Path) -> None:
    async with boxes(tmp_path) as made:
        a, b, c = made.a, made.b, made.c
        with_gpu(a, "free")
        with_gpu(b, "allocated")
        await c.stop()
        a.cluster.ways = {"b": (b.address, ()), "c": (c.address, ())}
        members = {"a": member(), "b": member(), "c": member(gpus=2), "d": member("dead"), "e": member(gpus=0)}
        a.context.nodes = lambda: members
        told = (await a.ask("GET", "/gpus")).body
        assert [(gpu["node"], gpu["state"]) for gpu in told["gpus"]] == [
            ("a", "free"),
            ("b", "allocated"),
            ("c", "unknown"),
            ("c", "unknown"),
        ]
        assert told["totals"] == {
            "all": 4, "allocated": 1, "free": 1, "stranger": 0, "unhealthy": 0, "unknown": 2,
        }  # fmt: skip
        assert told["unreachable"] == ["c", "d"]
        assert b.asked == [("GET", "/gpus?here=1")]
