"""The GPUs and alerts in a node's responses, as `doctor` and `top` read them (`shapes`)."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Any

from p2p.cli.output import shapes
from p2p.cli.output.shapes import name, number, plain, rows, whole, whole_or_none


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuRow:
    uuid: str
    model: str
    memory_mb: int = 0
    healthy: bool = True
    why: str = ""
    utilization: float | None = None
    used_mb: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AlertRow:
    name: str
    severity: str
    message: str
    node: str | None = None
    age: float | None = None


def gpus(resources: dict[str, Any]) -> tuple[GpuRow, ...]:
    return tuple(
        GpuRow(
            uuid=plain(row.get("uuid"), 60),
            model=plain(row.get("model"), 60),
            memory_mb=whole(row.get("memory_mb")),
            healthy=row.get("healthy") is not False,
            why=plain(row.get("why")),
            utilization=number(row.get("utilization")),
            used_mb=whole_or_none(row.get("used_mb")),
        )
        for row in rows(resources.get("gpus"))
    )


def alerts(page: dict[str, Any]) -> tuple[AlertRow, ...]:
    now = time.time()
    return tuple(
        AlertRow(
            name=plain(row.get("alert"), 100),
            severity=plain(row.get("severity"), 20),
            message=plain(row.get("message"), 300),
            node=name(row.get("node")),
            age=max(now - row["since"], 0.0),
        )
        for row in shapes.alerts(page)
    )
