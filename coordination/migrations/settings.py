"""Settings files that an earlier release has written for its users."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def upgraded(values: Mapping[str, Any]) -> dict[str, Any]:
    """The example cluster.yaml of 0.1.0 has ``journal: "raft:"``, and an unknown key would stop the node."""
    return {key: value for key, value in values.items() if (key, value) != ("journal", "raft:")}
