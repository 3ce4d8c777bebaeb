"""What a job gets of its `from`, once the leader has bound it: inputs, and variables that describe them."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

from p2p.worker.job_spec import Input

_DESCRIBED = ("job", "best", "member", "params", "score")


def variables(sources: Mapping[str, Input]) -> dict[str, str]:
    """``P2P_FROM``, and for shell scripts ``P2P_BEST_…`` if exactly one member was chosen as the best."""
    described = {path: {key: one.get(key) for key in _DESCRIBED if key in one} for path, one in sources.items()}
    env = {"P2P_FROM": json.dumps(described)}
    chosen = {one["member"]: one["params"] for one in sources.values() if "member" in one}
    if len(chosen) == 1:
        env["P2P_BEST_JOB"], params = chosen.popitem()
        for name, value in params.items():
            text = value if isinstance(value, str) else json.dumps(value)
            env[f"P2P_BEST_PARAM_{re.sub('[^A-Z0-9]', '_', name.upper())}"] = text
    return env
