"""The warning that clients print when they submit a job whose ports cannot be protected."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

TORCHRUN = (
    "torchrun on several nodes opens ports without authentication or encryption; use a private network or a firewall"
)
_STARTS_TORCHRUN = re.compile(r"(?<![\w.-])(torchrun|torch\.distributed\.(run|launch))(?![\w./-])")


def warning(jobs: Iterable[Mapping[str, Any]]) -> str | None:
    """One line for these jobs, or None. It also covers a command or shell script that starts torchrun itself."""
    for job in jobs:
        if job.get("nodes") in (None, 1):
            continue
        script = job.get("stdin") or (job.get("slurm") or {}).get("script") or ""
        if _STARTS_TORCHRUN.search(" ".join(map(str, [*(job.get("command") or ()), script]))):
            return TORCHRUN
    return None
