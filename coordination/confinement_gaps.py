"""The warning that some hosts confine jobs only in part, for the commands that read ``GET /confinement``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coordination.wording import few, plain


def warning(state: Mapping[str, Any]) -> list[str]:
    nodes = plain(few([row["node"] for row in state["nodes"] if row.get("gaps")]))
    text = f"warning: confinement is not complete on {nodes}; p2pctl cluster doctor lists what stays open"
    return [text] if nodes and state["enabled"] else []
