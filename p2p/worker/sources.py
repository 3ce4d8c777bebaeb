"""What a job gets of its `from`, once the leader has bound it: inputs, and variables that describe them."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from coordination.jobs.values.sources import is_in_place

_DESCRIBED = ("job", "best", "member", "params", "score")


def as_inputs(description: dict[str, Any]) -> dict[str, Any]:
    """The description of a job, with its sources among its inputs, except those that are `in_place`."""
    if not description.get("from"):
        return description
    in_folders = {path: one for path, one in description["from"].items() if not is_in_place(path)}
    return {**description, "inputs": {**(description.get("inputs") or {}), **in_folders}}


def in_place(description: Mapping[str, Any]) -> list[dict[str, Any]]:
    """The sources at ``.``, whose files become part of the job's working directory."""
    return [one for path, one in (description.get("from") or {}).items() if is_in_place(path)]


def variables(sources: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    """``P2P_FROM``, and for shell scripts ``P2P_BEST_…`` if exactly one member was chosen as the best."""
    described = {path: {key: one[key] for key in _DESCRIBED if key in one} for path, one in sources.items()}
    env = {"P2P_FROM": json.dumps(described)}
    chosen = {one["member"]: one["params"] for one in sources.values() if "member" in one}
    if len(chosen) == 1:
        env["P2P_BEST_JOB"], params = chosen.popitem()
        for name, value in params.items():
            text = value if isinstance(value, str) else json.dumps(value)
            env[f"P2P_BEST_PARAM_{re.sub('[^A-Z0-9]', '_', name.upper())}"] = text
    return env
