"""Where a client keeps what only saves time."""

from __future__ import annotations

import os
from pathlib import Path


def folder() -> Path:
    """It may not exist yet. Raises RuntimeError for a user without a home folder."""
    return Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache").expanduser() / "p2pctl"
